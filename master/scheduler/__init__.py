"""Assigns pods to nodes. The counterpart is kube-scheduler (`pkg/scheduler`)."""
