"""The pace of a cluster's periodic work, as a continuous function of its size. No other code compares sizes."""

from __future__ import annotations

from dataclasses import dataclass

from kybern.config.models import Cluster

# Up to this many nodes, the settings hold as they are. Beyond, the masters get no more heartbeats than from so many.
_NODES_AT_FULL_PACE = 500
# With these, a loss is noticed within the 50 s that Kubernetes takes.
_MAX_HEARTBEAT_INTERVAL = 15.0
_MAX_GRACE_PERIOD = 45.0
# What one master is asked to take in a second.
_CONNECTIONS_PER_SECOND = 250
_LEASES_PER_SECOND = 10
_REFRESHES_PER_SECOND = 5
# An idle cluster should hardly write. The second is the kubelet's interval for an unchanged status.
_MIN_LEASE_INTERVAL = 120.0
_MIN_REFRESH_INTERVAL = 300.0
# The leader's Lease lasts a second longer for each so many nodes or pods beyond the first few such steps.
_NODES_PER_SECOND = 200
_PODS_PER_SECOND = 6000
_FREE_SECONDS = 5
_MAX_EXTENSION = 20
# Seconds between two readings of a node's usage. A minute without one would be a gap in the history.
MIN_USAGE_INTERVAL = 15.0
MAX_USAGE_INTERVAL = 55.0
_READINGS_PER_SECOND = 40
_HANDSHAKES_PER_SECOND = 50
# Seconds that a cluster's only master adds to its Lease, and the least grace period of the node on its machine. No
# other master could take over, so short limits would only make a starved machine abandon its work again and again.
LONE_MASTER_PATIENCE = 60.0


@dataclass(frozen=True, slots=True)
class Timing:
    """Seconds; `kybern.v1.TimingProfile` describes the fields."""

    heartbeat_interval: float
    grace_period: float
    reconnect_window: float
    lease_interval: float
    refresh_interval: float


def timing(cluster: Cluster, nodes: int) -> Timing:
    """The profile of a cluster with these settings and so many nodes."""
    stretch = max(1.0, nodes / _NODES_AT_FULL_PACE)
    interval, grace = cluster.node_lease_interval, cluster.node_grace_period
    stretched_grace = max(grace, min(grace * stretch, _MAX_GRACE_PERIOD))
    return Timing(
        heartbeat_interval=max(interval, min(interval * stretch, _MAX_HEARTBEAT_INTERVAL, stretched_grace / 3)),
        grace_period=stretched_grace,
        reconnect_window=nodes / _CONNECTIONS_PER_SECOND,
        lease_interval=max(_MIN_LEASE_INTERVAL, nodes / _LEASES_PER_SECOND),
        refresh_interval=max(_MIN_REFRESH_INTERVAL, nodes / _REFRESHES_PER_SECOND),
    )


def usage_interval(nodes: int) -> float:
    """Seconds between two readings of a node's usage."""
    return min(max(MIN_USAGE_INTERVAL, nodes / _READINGS_PER_SECOND), MAX_USAGE_INTERVAL)


def handshake_time(nodes: int) -> float:
    """Seconds over which a master spreads a new connection to each node, so that they do not hold up its other work."""
    return nodes / _HANDSHAKES_PER_SECOND


def leader_lease_extension(nodes: int, pods: int) -> float:
    """Seconds that the leader of a cluster of this size adds to its Lease.

    A new leader lists everything again. In a large cluster that costs more than waiting for a slow leader, and would
    make the new one late too.
    """
    return min(max(0.0, max(nodes / _NODES_PER_SECOND, pods / _PODS_PER_SECOND) - _FREE_SECONDS), _MAX_EXTENSION)
