"""Admission webhooks, and the matching that policies share.

Kubernetes: k8s.io/apiserver/pkg/admission/plugin/webhook.
"""
