"""Creates a cluster and changes its members: cluster file, certificates, tokens and the files of each host.

The counterpart of kubeadm's phases (`cmd/kubeadm/app`). The CLI and the masters' join service both use it.
"""
