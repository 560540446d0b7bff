"""Evicts pods under memory or disk pressure: the kubelet's eviction manager (`pkg/kubelet/eviction`)."""
