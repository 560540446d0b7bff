"""The built-in kinds, one module per API group. The counterparts are the strategies in Kubernetes' pkg/registry."""
