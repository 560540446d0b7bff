"""Admission control for writes. Kubernetes: k8s.io/apiserver/pkg/admission."""
