"""One module for each command of `kybern`, named like it; the counterpart of `cmd/kubeadm/app/cmd`."""
