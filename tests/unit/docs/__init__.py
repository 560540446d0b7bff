"""The documentation: its links and its generated references."""
