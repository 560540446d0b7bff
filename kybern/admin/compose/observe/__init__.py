"""Reads what a command's goal meets in the cluster and on this computer. It changes nothing."""
