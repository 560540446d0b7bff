"""The node daemon, `kybern-node`: Kubernetes' kubelet, kube-proxy, a CNI plugin, CoreDNS and an Ingress controller."""
