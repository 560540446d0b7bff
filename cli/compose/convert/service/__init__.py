"""Converts one Compose service into Kubernetes objects; the counterpart of Kompose's `transformer/kubernetes`."""
