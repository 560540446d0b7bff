"""Exports a namespace to a folder, and imports such a folder, with any Kubernetes. Its counterpart is Velero."""
