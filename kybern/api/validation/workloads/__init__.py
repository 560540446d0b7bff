"""Validation of workloads and autoscalers (pkg/apis/{apps,batch,autoscaling} in Kubernetes)."""
