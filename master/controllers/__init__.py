"""The built-in controllers, listed in `main.py`. The counterpart is kube-controller-manager (`pkg/controller`)."""
