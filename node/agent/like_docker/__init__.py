"""Runs containers as Docker does, for pods with the annotation `kybern.io/like-docker`. A kubelet has no such part."""
