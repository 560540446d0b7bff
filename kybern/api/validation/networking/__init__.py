"""Validation of Services, endpoints, Ingresses and NetworkPolicies (pkg/apis/{core,discovery,networking})."""
