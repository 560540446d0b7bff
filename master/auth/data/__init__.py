"""The default roles and bindings. Kubernetes: plugin/pkg/auth/authorizer/rbac/bootstrappolicy."""
