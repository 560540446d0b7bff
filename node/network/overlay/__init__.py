"""Pod traffic between nodes: direct routes, VXLAN or WireGuard.

Kubernetes has no counterpart; these are Flannel's backends.
"""
