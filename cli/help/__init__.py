"""The help pages of the `kybern` command."""
