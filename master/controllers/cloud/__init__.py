"""Nodes, routes and load balancer addresses from a cloud provider, or on bare metal.

The counterpart is cloud-controller-manager.
"""
