"""GPUs and other devices that plugins advertise: the kubelet's device manager."""
