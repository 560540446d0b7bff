"""Enforces NetworkPolicies with nftables. Kubernetes' counterpart: kube-network-policies, or a CNI plugin."""
