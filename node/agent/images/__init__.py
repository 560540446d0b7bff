"""Image pulls, their credentials and image garbage collection: the kubelet's `pkg/kubelet/images`."""
