"""Generates Pod.status and writes it to the API: the kubelet's status manager (`pkg/kubelet/status`)."""
