"""Creates a cluster and changes its members: cluster file, certificates, discovery and store membership.

The counterpart of kubeadm's phases (`cmd/kubeadm/app`). The CLI and the masters' join service both use it.
"""
