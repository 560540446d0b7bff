"""The control plane daemon: kube-apiserver, kube-scheduler and kube-controller-manager in one process."""
