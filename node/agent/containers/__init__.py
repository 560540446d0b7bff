"""Builds a container's configuration from its pod: the kubelet's `kubelet_pods.go`, `envvars`, `qos` and DNS."""
