"""The pod network of a node: addresses, links, tunnels and network policies.

Kubernetes leaves this to a CNI plugin such as Flannel or Calico. `node.proxy` and `node.dns` build on this package,
and `node.netstack` starts all three.
"""
