"""The Kubernetes REST API over HTTPS. Kubernetes: k8s.io/apiserver/pkg/{server,endpoints}."""
