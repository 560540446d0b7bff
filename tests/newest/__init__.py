"""The second test platform: Debian sid in a folder, with the newest programs that Debian has."""
