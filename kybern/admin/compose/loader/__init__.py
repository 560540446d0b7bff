"""Reads Compose files: YAML tags, interpolation, short syntax and merging.

Kubernetes has no counterpart; Docker's is the `loader` package of compose-go.
"""
