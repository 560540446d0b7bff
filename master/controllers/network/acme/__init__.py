"""Certificates for the hosts of Ingresses and Gateways from an ACME CA; upstream, cert-manager does this."""
