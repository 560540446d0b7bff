"""The logic of the commands for machines, upgrades, keys, users and the store. The counterpart of kubeadm."""
