"""Pushed images: their names in the store, and the copies of their blobs on nodes. Kubernetes has no counterpart."""
