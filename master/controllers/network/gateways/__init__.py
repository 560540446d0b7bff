"""The Gateway API controller. Kubernetes has none built in."""
