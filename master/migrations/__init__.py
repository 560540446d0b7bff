"""Changes that bring what an earlier release has stored up to date, once. k3s and kubeadm do that at an upgrade."""
