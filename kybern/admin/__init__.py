"""The logic that only commands use. `kybern.cli` parses and prints; daemons may import neither package."""
