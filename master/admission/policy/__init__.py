"""Validating and mutating admission policies (CEL). Kubernetes: k8s.io/apiserver/pkg/admission/plugin/policy."""
