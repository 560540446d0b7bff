"""Sets up, inspects and resets the machine on which the command runs; the counterpart of kubeadm's phases."""
