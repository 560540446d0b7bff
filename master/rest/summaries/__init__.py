"""The routes that sum up applications, their data and the cluster for the dashboard. Kubernetes has no counterpart."""
