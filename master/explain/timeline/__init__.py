"""Breaks the time that a change took down into steps. Kubernetes has no counterpart."""
