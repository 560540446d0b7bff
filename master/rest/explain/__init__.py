"""The endpoints behind `kybern why` and `kybern timeline`. Kubernetes has no counterpart."""
