"""The agent's port, for logs, exec, port forwarding and metrics: the kubelet's server (`pkg/kubelet/server`)."""
