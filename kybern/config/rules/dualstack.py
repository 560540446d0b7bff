"""The IPv6 ranges of a dual-stack cluster. Pure.

A pod's IPv6 and IPv4 addresses have the same offset in their ranges, so each can be computed from the other.
The same holds for the nodes' ranges.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

from kybern.config.models import Cluster

# The smallest range of Services, and the bits of an IPv4 and an IPv6 address.
_MIN_SERVICES = 16
_BITS = 32
_BITS6 = 128


@dataclass(frozen=True, slots=True)
class Ipv6Ranges:
    """The IPv6 ranges, and the IPv4 pod range that they correspond to."""

    pods: IPv6Network
    services: IPv6Network
    first_pods: IPv4Network

    def address(self, first: IPv4Address) -> IPv6Address | None:
        """The IPv6 address of the pod with that IPv4 address; None if it is outside the pod range."""
        if first not in self.first_pods:
            return None
        return self.pods[int(first) - int(self.first_pods.network_address)]

    def network(self, first: IPv4Network) -> IPv6Network:
        """The IPv6 range of the node with that range."""
        base = self.pods[int(first.network_address) - int(self.first_pods.network_address)]
        return IPv6Network((base, _BITS6 - _BITS + first.prefixlen))


def ipv6_ranges(cluster: Cluster, named: Callable[[str], str] = "cluster.{}".format) -> Ipv6Ranges | None:
    """The IPv6 ranges; None in an IPv4-only cluster.

    Raises:
        ValueError: naming the field and the rule.
    """
    fields = {field: getattr(cluster, field) for field in ("pod_cidr_v6", "service_cidr_v6")}
    if not any(fields.values()):
        return None
    networks: list[IPv6Network] = []
    for field, text in fields.items():
        if not text:
            raise ValueError(f"{named(field)} is empty: a cluster has IPv6 for pods and Services, or for neither")
        try:
            networks.append(IPv6Network(text))
        except ValueError as error:
            raise ValueError(f"{named(field)}: {text!r} is not an IPv6 range: {error}") from error
    pods, services = networks
    first = IPv4Network(cluster.pod_cidr)
    if pods.prefixlen > _BITS6 - _BITS + first.prefixlen:
        least = _BITS6 - _BITS + first.prefixlen
        raise ValueError(f"{named('pod_cidr_v6')} {pods} is too small for the pods of {first}: take a /{least}")
    if services.num_addresses < _MIN_SERVICES:
        raise ValueError(f"{named('service_cidr_v6')} {services} is too small: it needs {_MIN_SERVICES} addresses")
    if pods.overlaps(services):
        raise ValueError(f"{named('pod_cidr_v6')} {pods} and {named('service_cidr_v6')} {services} overlap")
    return Ipv6Ranges(pods, services, first)
