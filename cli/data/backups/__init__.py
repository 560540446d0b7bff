"""Asks the cluster to maintain its backups, and restores clusters and namespaces from them."""
