"""The addresses and ports that routes may neither take nor lead to. Pure.

A route gets every packet that the node and its pods send to its address, so a Service must not be able to name the
addresses of pods, of other Services or of the masters, or a port that a host needs itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from kybern.api.records.nodes.machines import API_SERVICE, master_addresses
from kybern.api.syntax import ip
from kybern.api.types import EndpointSlice, Node
from kybern.api.types.ingresses import proxy_ports
from node.network.ipam import Address, Network, parse_any
from node.network.settings import NetworkSettings
from node.proxy.model import ALL_PROTOCOLS, PortRoute, Target

# Its Services may lead to the hosts' daemons, as those for monitoring do.
_SYSTEM_NAMESPACE = "kube-system"


@dataclass(frozen=True)
class Reserved:
    """What the cluster and its hosts use. Protocols are in lower case."""

    pods: tuple[Network, ...] = ()
    services: tuple[Network, ...] = ()
    pool: tuple[Network, ...] = ()
    # Of every host.
    ports: frozenset[tuple[str, int]] = frozenset()
    node_ports: range = range(0)
    # Every address of a node, with the TCP ports of its agent and its Ingress proxy.
    nodes: Mapping[Address, frozenset[int]] = field(default_factory=dict)
    masters: frozenset[Address] = frozenset()
    # The same for this node; `local` is None when its addresses are not known.
    local: frozenset[Address] | None = None
    local_ports: frozenset[int] = frozenset()
    # Those that the cluster DNS forwards to.
    name_servers: frozenset[tuple[Address, int]] = frozenset()
    # Whether a cloud may make load balancers.
    has_cloud: bool = False

    def is_host(self, address: Address) -> bool:
        """Whether a node or a master has the address."""
        return address in self.nodes or address in self.masters

    def is_pod(self, address: Address) -> bool:
        """Whether the address is in the pods' range."""
        return any(address in network for network in self.pods)


def reserved_of(
    settings: NetworkSettings, nodes: Iterable[Node], masters: Iterable[EndpointSlice], local: Iterable[Address] | None
) -> Reserved:
    """What is reserved, given all nodes, the slices of `API_SERVICE`, and the addresses of this host's interfaces."""
    ipv6 = settings.ipv6
    pool: tuple[Network, ...] = (*settings.balancers, *settings.balancers_v6)
    by_address: dict[Address, frozenset[int]] = {}
    local_ports = settings.local_ports
    for node in nodes:
        if node.name == settings.node:
            local_ports = local_ports.union(proxy_ports(node).values())
        used = frozenset({node.status.daemon_endpoints.kubelet_endpoint.port, *proxy_ports(node).values()})
        for entry in node.status.addresses:
            if (address := parse_any(entry.address)) is not None:
                by_address[address] = by_address.get(address, frozenset()) | used
    own = None if local is None else frozenset(a for a in local if not any(a in network for network in pool))
    here: list[Address] = [settings.address, *(own or ())]
    by_address |= {address: by_address.get(address, frozenset()) | local_ports for address in here}
    slices = list(masters)
    api_ports = {("tcp", port.port) for endpoint_slice in slices for port in endpoint_slice.ports if port.port}
    return Reserved(
        pods=(settings.pods, *([ipv6.pods] if ipv6 else [])),
        services=(settings.services, *([ipv6.services] if ipv6 else [])),
        pool=pool,
        ports=settings.reserved_ports | api_ports,
        node_ports=settings.node_ports,
        nodes=by_address,
        masters=settings.masters | master_addresses(slices),
        local=own,
        local_ports=local_ports,
    )


def restrict_service(route: PortRoute, reserved: Reserved, problems: list[str]) -> PortRoute:
    """A Service's route without what it may not take or lead to; adds the reasons to `problems`."""
    if route.has_external:
        route = _restrict_frontends(route, reserved, problems)
    if route.service == API_SERVICE or route.service.namespace == _SYSTEM_NAMESPACE:
        return route
    refused = {t for t in (*route.endpoints, *route.local) if _is_off_limits(t, route.protocol, reserved)}
    if not refused:
        return route
    problems.append(f"endpoint {min(refused)} is left out: it is a cluster IP, or a port that a host uses itself")
    endpoints, local, here = (
        tuple(t for t in targets if t not in refused) for targets in (route.endpoints, route.local, route.here)
    )
    return replace(route, endpoints=endpoints, local=local, here=here)


def restrict_host_port(route: PortRoute, reserved: Reserved, problems: list[str]) -> PortRoute:
    """The same for a pod's host port, whose `hostIP` must be an address of this node."""
    for address in route.external_ips:
        if reserved.local is not None and address not in reserved.local:
            problems.append(f"hostPort {route.port} is not served: hostIP {address} is not an address of this node")
            return replace(route, external_ips=())
    return _restrict_frontends(route, reserved, problems)


def _restrict_frontends(route: PortRoute, reserved: Reserved, problems: list[str]) -> PortRoute:
    def allowed(address: Address) -> bool:
        reason = _rejection_reason(address, route, reserved)
        if reason:
            problems.append(f"{Target(address, route.port)} is not served: {reason}")
        return not reason

    node_port = route.node_port
    if (route.protocol, node_port) in reserved.ports or (route.protocol == "tcp" and node_port in reserved.local_ports):
        problems.append(f"port {node_port} of the node is not served: the node uses it itself")
        node_port = 0
    return replace(
        route,
        external_ips=tuple(filter(allowed, route.external_ips)),
        ingress_ips=tuple(filter(allowed, route.ingress_ips)),
        node_port=node_port,
    )


def _rejection_reason(address: Address, route: PortRoute, reserved: Reserved) -> str:
    if problem := ip.special_purpose(address):
        return f"the address {problem}"
    if reserved.is_pod(address) or any(address in network for network in reserved.services):
        return "the address is in the range of pods or Services"
    if address in reserved.masters and address not in reserved.nodes:
        return "the address is a master's"
    if any(address in network for network in reserved.pool) and address not in route.ingress_ips:
        return "the address is in load_balancer_addresses, and was not given to it"
    assigned = address in route.ingress_ips or address in reserved.nodes
    if (address, route.port) in reserved.name_servers and not assigned:
        return "the cluster DNS forwards to that address"
    if address in reserved.nodes and (
        (route.protocol, route.port) in reserved.ports
        or (route.protocol == "tcp" and route.port in reserved.nodes[address])
    ):
        return "the node uses that port itself"
    return ""


def _is_off_limits(target: Target, protocol: str, reserved: Reserved) -> bool:
    if protocol == ALL_PROTOCOLS and reserved.is_host(target.address):
        return True
    if any(target.address in network for network in reserved.services):
        return True
    return (protocol, target.port) in reserved.ports and reserved.is_host(target.address)
