"""Validation of pods and pod templates (`ValidatePodSpec` in Kubernetes' pkg/apis/core/validation)."""
