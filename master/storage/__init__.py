"""Objects in the store: keys, transactions and the watch cache. Kubernetes: k8s.io/apiserver/pkg/storage."""
