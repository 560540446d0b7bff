"""The objects that every cluster has, and the API's own endpoints. Kubernetes: pkg/controlplane."""
