"""The settings that all parts of the node's network share."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from pathlib import Path

from kybern.config import checking
from kybern.config.families import SecondFamily, second_family
from kybern.config.models import NodeConfig
from kybern.daemon import StartupError


@dataclass(frozen=True)
class NetworkSettings:
    """The cluster's ranges, and this node's name and address."""

    node: str
    address: IPv4Address
    # All pods of the cluster; a node's own range is part of it.
    pods: IPv4Network
    services: IPv4Network
    dns: IPv4Address
    domain: str
    # The address pools for load balancers.
    balancers: tuple[IPv4Network, ...] = ()
    balancers_v6: tuple[IPv6Network, ...] = ()
    # The IPv6 ranges of a dual-stack cluster.
    second: SecondFamily | None = None
    # How packets get to other nodes' pods (see node.network.transport).
    transport: str = "auto"
    vxlan_port: int = 4789
    wireguard_port: int = 51820
    # The file of this node's private key for WireGuard.
    wireguard_key: Path = Path("wireguard.key")

    @property
    def by_cni(self) -> bool:
        """Whether a CNI plugin makes the pod network: pods are then known by their addresses, not by our bridge."""
        return self.transport == "cni"


def settings_of(config: NodeConfig) -> NetworkSettings:
    """The settings in a node's configuration.

    Raises:
        StartupError: when an address or a range is not valid, or two ranges overlap; the text names the field.
    """
    try:
        found = checking.ranges(config.cluster)
        address = checking.check_host("address", config.address, found)
        balancers = checking.balancer_ranges(config.cluster)
        balancers_v6 = checking.balancer_ranges_v6(config.cluster)
        second = second_family(config.cluster)
    except ValueError as error:
        raise StartupError(str(error)) from error
    if config.cluster.pod_transport == "cni" and second is not None:
        raise StartupError("cluster.pod_transport: cni supports only IPv4: remove pod_cidr_v6 and service_cidr_v6")
    return NetworkSettings(
        node=config.name,
        address=address,
        pods=found.pods,
        services=found.services,
        dns=found.dns,
        domain=found.domain,
        balancers=balancers,
        balancers_v6=balancers_v6,
        second=second,
        transport=config.cluster.pod_transport,
        vxlan_port=config.cluster.vxlan_port,
        wireguard_port=config.cluster.wireguard_port,
        wireguard_key=config.data_dir / "wireguard.key",
    )
