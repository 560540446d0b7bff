"""The differential tester: one scenario on Kybern and on Kubernetes' own programs (docs/design/compare.md)."""
