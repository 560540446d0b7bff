"""The OpenAPI v2 and v3 documents of the served kinds. The counterpart is k8s.io/kube-openapi."""
