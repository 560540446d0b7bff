"""`/kybern/v1/checklist`: whether a cluster can be left alone. Kubernetes has no counterpart."""
