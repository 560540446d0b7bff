"""The backend for the Docker Engine: Kubernetes' dockershim (cri-dockerd)."""
