"""Issues certificates to hosts that join or renew. Kubernetes: kubelet TLS bootstrapping, as `kubeadm join` uses it."""
