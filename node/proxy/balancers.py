"""The addresses from which a load balancer outside of the cluster comes to a Service's node ports. Pure.

Such a balancer applies the Service's source ranges itself, and then connects from addresses of its own, which no API
names. Strangers on the internet have none of those below.
"""

from __future__ import annotations

from ipaddress import ip_network

from kybern.api.types import Service
from node.network.ipam import Network, parse_any
from node.proxy.reserved import Reserved

_CLOUD_NETWORKS = tuple(
    map(
        ip_network,
        (
            *("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "169.254.0.0/16", "fc00::/7"),
            # Google's proxies and health checks, and Azure's health checks.
            *("35.191.0.0/16", "130.211.0.0/22", "168.63.129.16/32"),
        ),
    )
)


def balancer_sources(service: Service, reserved: Reserved, version: int) -> tuple[Network, ...]:
    """The networks of this IP version; none if the nodes themselves, or nothing, answer for the load balancer."""
    entries = service.status.load_balancer.ingress
    addresses = [address for entry in entries if (address := parse_any(entry.ip)) is not None]
    is_foreign = any(not reserved.is_host(a) and not any(a in pool for pool in reserved.pool) for a in addresses)
    # Without a cloud, a plain foreign address is one that MetalLB or its like brings to the nodes unchanged.
    if not (reserved.has_cloud and is_foreign) and not any(e.hostname or e.ip_mode == "Proxy" for e in entries):
        return ()
    networks = dict.fromkeys((*_CLOUD_NETWORKS, *map(ip_network, addresses)))
    return tuple(network for network in networks if network.version == version)
