"""Validation of webhook configurations and admission policies (pkg/apis/admissionregistration in Kubernetes)."""
