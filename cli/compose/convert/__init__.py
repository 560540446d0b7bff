"""Converts a loaded project to manifests and notes. It reads the project's files, and never the cluster."""
