"""Manages this host: installation, systemd units, kubectl, drain, upgrade and clean-up.

The counterpart of Kubernetes' packages, of `kubeadm reset` and `kubeadm upgrade node`, and of `kubectl drain`.
"""
