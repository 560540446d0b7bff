"""API Priority and Fairness. Kubernetes: k8s.io/apiserver/pkg/util/flowcontrol."""
