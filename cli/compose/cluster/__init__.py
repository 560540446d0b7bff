"""Reads a project from the cluster: its objects, its records, its lock, and the health of its workloads."""
