"""The one path of every write: decode, prepare, admit, default, validate, track, and one transaction.

Kubernetes: k8s.io/apiserver/pkg/registry/generic/registry, and the subresources in pkg/registry/core.
"""
