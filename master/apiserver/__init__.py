"""The API server behind the REST and gRPC listeners. Kubernetes: kube-apiserver (k8s.io/apiserver/pkg/endpoints)."""
