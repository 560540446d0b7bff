"""Sets up and tears down pods' volumes: the kubelet's volume manager and the plugins of `pkg/volume`."""
