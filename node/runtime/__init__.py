"""The container runtime interface and its backends: Kubernetes' CRI and its client."""
