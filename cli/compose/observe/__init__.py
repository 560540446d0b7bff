"""Reads what a plan depends on, from the cluster and from this computer. It changes nothing."""
