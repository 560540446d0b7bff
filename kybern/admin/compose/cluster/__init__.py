"""What the cluster has of a project: its objects, its records, its lock, and the health of its workloads."""
