"""The built-in admission plugins. Kubernetes: plugin/pkg/admission."""
