"""The settings that all parts of the node's network share."""

from __future__ import annotations

from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from pathlib import Path

from kybern.config import validation
from kybern.config.host_ports import reserved_host_ports
from kybern.config.models import Cluster, NodeConfig
from kybern.config.rules.dualstack import Ipv6Ranges, ipv6_ranges
from kybern.daemon import StartupError
from node.network.ipam import Address, parse_any

# On packets that came by a node port or an external address; they leave for another node under this one's address.
OUTSIDE_MARK = 0x8000
# On packets that service routing leaves to the host: to its firewall, or to a program (see node.proxy.published).
HOST_MARK = 0x1000
DNS_PORT = 53
# kube-proxy's port, at which a cloud's load balancers check a node.
HEALTH_PORT = 10256
# DNAT leads here, so that port 53 stays free for a name server on the host or in a hostNetwork pod.
_DNS_LISTEN_PORT = 10053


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
    # The address pools for load balancers. `set_pools` changes them in place, for all parts at once.
    balancers: list[IPv4Network] = field(default_factory=list)
    balancers_v6: list[IPv6Network] = field(default_factory=list)
    # The IPv6 ranges of a dual-stack cluster.
    ipv6: Ipv6Ranges | None = None
    # How packets get to other nodes' pods (see node.network.overlay.transport).
    transport: str = "auto"
    vxlan_port: int = 4789
    wireguard_port: int = 51820
    # The file of this node's private key for WireGuard.
    wireguard_key: Path = Path("wireguard.key")
    # What Services and host ports must leave alone (see node.proxy.reserved): ports of all hosts by protocol in lower
    # case, TCP ports of this one, and the masters.
    reserved_ports: frozenset[tuple[str, int]] = frozenset()
    local_ports: frozenset[int] = frozenset()
    masters: frozenset[Address] = frozenset()
    node_ports: range = range(0)

    @property
    def by_cni(self) -> bool:
        """Whether a CNI plugin makes the pod network: pods are then known by their addresses, not by our bridge."""
        return self.transport == "cni"

    @property
    def dns_port(self) -> int:
        """Where the cluster DNS listens. Under a CNI plugin that is 53, the only port that its policies allow."""
        return DNS_PORT if self.by_cni or self.dns.version != 4 else _DNS_LISTEN_PORT

    def set_pools(self, cluster: Cluster) -> bool:
        """Take the pools from validated settings; returns whether they changed."""
        pools = list(validation.balancer_ranges(cluster)), list(validation.balancer_ranges_v6(cluster))
        changed = pools != (self.balancers, self.balancers_v6)
        self.balancers[:], self.balancers_v6[:] = pools
        return changed


def settings_of(config: NodeConfig) -> NetworkSettings:
    """The settings in a node's configuration.

    Raises:
        StartupError: when an address or a range is not valid, or two ranges overlap; the text names the field.
    """
    try:
        ranges = validation.ranges(config.cluster)
        address = validation.check_host("address", config.address, ranges)
        balancers = validation.balancer_ranges(config.cluster)
        balancers_v6 = validation.balancer_ranges_v6(config.cluster)
        ipv6 = ipv6_ranges(config.cluster)
    except ValueError as error:
        raise StartupError(str(error)) from error
    if config.cluster.pod_transport == "cni" and ipv6 is not None:
        raise StartupError("cluster.pod_transport: cni supports only IPv4: remove pod_cidr_v6 and service_cidr_v6")
    masters = [master.rpartition(":") for master in config.masters]
    reserved = {(protocol.lower(), port) for protocol, port in reserved_host_ports(config.cluster)}
    proxy = (config.ingress.http_port, config.ingress.https_port) if config.ingress is not None else ()
    return NetworkSettings(
        node=config.name,
        address=address,
        pods=ranges.pods,
        services=ranges.services,
        dns=ranges.dns,
        domain=ranges.domain,
        balancers=list(balancers),
        balancers_v6=list(balancers_v6),
        ipv6=ipv6,
        transport=config.cluster.pod_transport,
        vxlan_port=config.cluster.vxlan_port,
        wireguard_port=config.cluster.wireguard_port,
        wireguard_key=config.data_dir / "wireguard.key",
        reserved_ports=frozenset({*reserved, *(("tcp", int(port)) for _, _, port in masters if port.isdecimal())}),
        local_ports=frozenset({int(config.agent_address.rpartition(":")[2] or 0), HEALTH_PORT, *proxy} - {0}),
        masters=frozenset(filter(None, (parse_any(host.strip("[]")) for host, _, _ in masters))),
        node_ports=range(config.cluster.node_port_first, config.cluster.node_port_last + 1),
    )
