"""One explainer for each kind or subject. Kubernetes has no counterpart."""
