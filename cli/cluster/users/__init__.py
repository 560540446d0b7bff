"""The logic of `kybern user`: credentials for people and CI jobs, and revoking certificates."""
