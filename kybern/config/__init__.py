"""The daemons' configuration files: models, loading and validation.

The counterpart of Kubernetes' component configuration (`KubeletConfiguration` and the like) and of etcd's flags.
"""
