"""The IPv6 addresses of a network with both families."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import Any

from kybern.config.models import Cluster
from kybern.config.rules.dualstack import ipv6_ranges

CLUSTER: dict[str, Any] = {
    "pod_cidr_v6": "fd00:10:244::/112",
    "service_cidr_v6": "fd00:10:96::/112",
    "load_balancer_addresses": ["fd00:78::f0/124"],
}


def second(address: str) -> str:
    family = ipv6_ranges(Cluster(pod_cidr_v6=CLUSTER["pod_cidr_v6"], service_cidr_v6=CLUSTER["service_cidr_v6"]))
    assert family is not None
    return str(family.address(IPv4Address(address)))
