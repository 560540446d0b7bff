"""The backend for containerd and CRI-O: Kubernetes' `cri-client`."""
