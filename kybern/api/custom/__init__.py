"""CustomResourceDefinitions and the objects of the kinds that they define.

Counterpart: k8s.io/apiextensions-apiserver.
"""
