"""What a project mounts: what becomes of each folder and volume, and how its files get into the cluster."""
