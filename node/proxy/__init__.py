"""Routes Services and host ports with nftables or iptables. Kubernetes' counterpart: kube-proxy."""
