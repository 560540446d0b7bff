"""Controllers of endpoints, load balancers, Ingresses and Gateways.

Kubernetes has the first two (`pkg/controller/endpoint*`, the service controller) and leaves the others to add-ons.
"""
