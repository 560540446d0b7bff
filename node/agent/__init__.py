"""The node agent, which runs the pods that are bound to this node: Kubernetes' kubelet (`pkg/kubelet`)."""
