"""Authentication and authorization: tokens, OIDC, RBAC, the node authorizer.

Kubernetes: pkg/kubeapiserver/{authenticator,authorizer} and plugin/pkg/auth.
"""
