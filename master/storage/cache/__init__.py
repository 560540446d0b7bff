"""The watch cache: the objects of every resource, fed by one watch on the store.

Kubernetes: k8s.io/apiserver/pkg/storage/cacher.
"""
