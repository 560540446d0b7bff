"""Storage logic of particular kinds: allocators, graceful deletion, conversion. Kubernetes: pkg/registry."""
