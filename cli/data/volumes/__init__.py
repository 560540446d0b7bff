"""Asks the cluster to move, import, export and promote volumes, and follows the work."""
