"""Interprets the settings `cloud_provider` and `load_balancer_addresses`. Pure."""

from __future__ import annotations

from kybern.config.models import NODES_OWN, Cluster

# The value of `cloud_provider` that leaves nodes and load balancers to a cloud's own controller.
EXTERNAL_CLOUD = "external"


def has_external_cloud(cluster: Cluster) -> bool:
    """Return whether a cloud's own controller looks after nodes and load balancers."""
    return cluster.cloud_provider == EXTERNAL_CLOUD


def cloud_socket(cluster: Cluster) -> str:
    """Return the socket of the gRPC cloud provider, or an empty string if there is none."""
    return "" if has_external_cloud(cluster) else cluster.cloud_provider


def may_balance_elsewhere(cluster: Cluster) -> bool:
    """Return whether a cloud or another program may serve load balancers, and so may need their node ports."""
    return bool(cluster.cloud_provider) or not cluster.load_balancer_addresses


def balances_on_nodes(cluster: Cluster) -> bool:
    """Return whether Services of type LoadBalancer get the nodes' own addresses."""
    return NODES_OWN in cluster.load_balancer_addresses and not has_external_cloud(cluster)
