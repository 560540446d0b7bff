"""Validation of RBAC, reviews and certificates (pkg/apis/{rbac,authorization,certificates} in Kubernetes)."""
