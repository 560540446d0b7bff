"""HTTP plumbing: paths, options, content negotiation, upgrades. Kubernetes: k8s.io/apiserver/pkg/endpoints/handlers."""
