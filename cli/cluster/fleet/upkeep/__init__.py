"""Maintains a cluster's members: their configuration files, a master's address, their Python and their certificates."""
