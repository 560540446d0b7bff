"""Load balancers of bare machines: addresses out of the cluster's pool, which nodes announce, or the nodes' own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import NamedTuple

from kybern.api.types import EndpointSlice, Node, Service, ServicePort
from kybern.api.types.ingresses import proxy_ports
from kybern.api.types.network import PORT_ERRORS
from kybern.client.informer import Informer
from kybern.config import checking
from kybern.config.models import NODES_OWN, Cluster

Address = IPv4Address | IPv6Address
Pool = Sequence[IPv4Network | IPv6Network]

EXCLUDED = "node.kubernetes.io/exclude-from-external-load-balancers"

# Index of all slices by their Service, whoever wrote them.
BY_SERVICE = "balanced"
# What a node and a master need themselves: sshd, the store, the API, the agent.
_KEPT = frozenset({22, 2379, 2380, 6443, 6444, 6445, 10250})


class NoAddressError(Exception):
    """A Service gets no address; the text says why."""


class Given(NamedTuple):
    """The addresses of a Service, and why ports of it are not served there, by protocol and number."""

    addresses: Sequence[Address]
    refused: Mapping[tuple[str, int], str]


class BareMachines:
    """Chooses addresses by what the informers know; two must not choose at once."""

    def __init__(
        self, cluster: Cluster, services: Informer[Service], nodes: Informer[Node], slices: Informer[EndpointSlice]
    ) -> None:
        self._pools: dict[str, Pool] = {
            "IPv4": checking.balancer_ranges(cluster),
            "IPv6": checking.balancer_ranges_v6(cluster),
        }
        self.uses_nodes = NODES_OWN in cluster.load_balancer_addresses
        self._services = services
        self._nodes = nodes
        self._slices = slices

    @property
    def balances(self) -> bool:
        """Whether there are addresses to give; if not, another program gives them."""
        return self.uses_nodes or any(self._pools.values())

    def addresses(self, service: Service) -> Given:
        """The addresses of a Service.

        Raises:
            NoAddressError: when there is none for it.
        """
        families = service.spec.ip_families or ("IPv4",)
        if self.uses_nodes and "IPv4" in families:
            return self._of_nodes(service)
        pools = [pool for family in families if (pool := self._pools.get(family))]
        if not pools:
            raise NoAddressError(f"the cluster's load_balancer_addresses has no {families[0]} range")
        return Given(self._of_pools(service, pools), {})

    def _of_pools(self, service: Service, pools: Sequence[Pool]) -> list[Address]:
        others = [s for s in self._services.all() if s.key != service.key]
        used = {ingress.ip for other in others for ingress in other.status.load_balancer.ingress}
        kept = [i.ip for i in service.status.load_balancer.ingress if i.ip and i.ip not in used]
        if asked := service.spec.load_balancer_ip:
            if not any(_within(asked, pool) for pool in pools):
                raise NoAddressError(f"spec.loadBalancerIP {asked} is not in the cluster's load_balancer_addresses")
            if str(ip_address(asked)) in used:
                raise NoAddressError(f"spec.loadBalancerIP {asked} is another Service's")
            kept.insert(0, asked)
        # One exhausted pool must not cost the Service its address in the other.
        found = [address for pool in pools if (address := next_address(pool, used, kept)) is not None]
        if not found:
            raise NoAddressError("every address of load_balancer_addresses is taken")
        return found

    def _of_nodes(self, service: Service) -> Given:
        # Nodes whose proxy has one of the ports are left out; if that leaves none, the port is refused instead.
        wanted = {port.port for port in service.spec.ports if port.protocol == "TCP"}
        nodes = [node for node in self._nodes.all() if EXCLUDED not in node.metadata.labels]
        nodes = [node for node in nodes if wanted.isdisjoint(proxy_ports(node).values())] or nodes
        proxied = {port for node in nodes for port in proxy_ports(node).values()}
        told = {(port.protocol, port.port): self._why_not(service, port, proxied) for port in service.spec.ports}
        refused = {port: reason for port, reason in told.items() if reason}
        if len(refused) == len(told):
            return Given([], refused)
        if refused and any(PORT_ERRORS not in node.status.declared_features for node in self._nodes.all()):
            # A node of an older version would lead all ports of the address to the Service, its own sshd's too.
            why = "; ".join(refused.values())
            raise NoAddressError(f"{why}, and not all nodes can serve the other ports alone yet")
        here = None
        if service.spec.external_traffic_policy == "Local":
            slices = self._slices.indexed(BY_SERVICE, str(service.key))
            here = {e.node_name for s in slices for e in s.endpoints if e.conditions.ready is not False}
        chosen = [node for node in nodes if takes_part(node) and (here is None or node.name in here)]
        return Given(sorted(IPv4Address(n.internal_ip) for n in chosen if ":" not in n.internal_ip), refused)

    def _why_not(self, service: Service, port: ServicePort, proxied: set[int]) -> str:
        """Why a port of the nodes cannot be the Service's; empty when it can."""
        if port.port in _KEPT:
            return f"port {port.port} is the nodes' own"
        if port.protocol == "TCP" and port.port in proxied:
            return f"port {port.port} of the nodes serves Ingresses"
        for other in self._services.all():
            if other.key == service.key or not is_ours(other):
                continue
            theirs = [p for p in other.spec.ports if (p.protocol, p.port) == (port.protocol, port.port)]
            if theirs and any(ingress.serves(theirs[0]) for ingress in other.status.load_balancer.ingress):
                return f"port {port.port} of the nodes is Service {other.key}'s"
        return ""


def takes_part(node: Node) -> bool:
    """Whether clients outside may be sent to the node."""
    return node.ready and not node.deleting and bool(node.internal_ip) and EXCLUDED not in node.metadata.labels


def next_address(pool: Pool, used: set[str], kept: Sequence[str]) -> Address | None:
    """The first of `kept` that is in the pool, or else the lowest free address; None when the pool is exhausted."""
    for text in kept:
        if _within(text, pool):
            return ip_address(text)
    for network in pool:
        for address in network:
            # Some clients take these for a network's or a broadcast address, whatever the range.
            if address.packed[-1] not in (0, 255) and str(address) not in used:
                return address
    return None


def _within(text: str, pool: Pool) -> bool:
    try:
        return any(ip_address(text) in network for network in pool)
    except ValueError:
        return False


def is_ours(service: Service) -> bool:
    """Whether the cluster itself gives the Service its addresses."""
    return service.spec.type == "LoadBalancer" and not service.spec.load_balancer_class
