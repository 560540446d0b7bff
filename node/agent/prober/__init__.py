"""Startup, liveness and readiness probes and lifecycle hooks: the kubelet's `pkg/kubelet/prober`."""
