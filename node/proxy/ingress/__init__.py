"""Serves Ingresses and Gateways with HAProxy. Kubernetes leaves this to an ingress controller."""
