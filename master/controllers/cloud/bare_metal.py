"""Load balancers of bare machines: addresses out of the cluster's pool, which nodes announce, or the nodes' own."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import NamedTuple

from kybern.api import wellknown
from kybern.api.records.nodes import machines
from kybern.api.syntax import ip
from kybern.api.types import EndpointSlice, Node, Service, ServicePort
from kybern.api.types.ingresses import proxy_ports
from kybern.client.informer import Informer
from kybern.config import validation
from kybern.config.host_ports import reserved_host_ports
from kybern.config.models import NODES_OWN, Cluster
from kybern.key import Key

Address = IPv4Address | IPv6Address
Pool = Sequence[IPv4Network | IPv6Network]

EXCLUDED = wellknown.LABEL_EXCLUDE_FROM_LOAD_BALANCERS

# Index of all slices by their Service, whoever wrote them.
BY_SERVICE = "balanced"
_MAX_REASONS = 10
# Charts ask for addresses with the annotations of MetalLB, kube-vip and Cilium.
_SHARING_KEYS = ("metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip", "lbipam.cilium.io/sharing-key")
_REQUESTS = (
    "metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs", "kube-vip.io/loadbalancerIPs",
    "lbipam.cilium.io/ips",
)  # fmt: skip


class NoAddressError(Exception):
    """A Service gets no address; the text says why."""


class Assignment(NamedTuple):
    """The addresses of a Service, and why ports of it are not served there, by protocol and number."""

    addresses: Sequence[Address]
    refused: Mapping[tuple[str, int], str]


class BareMetalBalancer:
    """Chooses addresses by what the informers know; two must not choose at once."""

    def __init__(
        self, cluster: Cluster, services: Informer[Service], nodes: Informer[Node], slices: Informer[EndpointSlice]
    ) -> None:
        self._pools: dict[str, Pool] = {
            "IPv4": validation.balancer_ranges(cluster),
            "IPv6": validation.balancer_ranges_v6(cluster),
        }
        self.uses_nodes = NODES_OWN in cluster.load_balancer_addresses
        self._reserved = reserved_host_ports(cluster)
        self._services = services
        self._nodes = nodes
        self._slices = slices

    @property
    def balances(self) -> bool:
        """Whether there are addresses to give; if not, another program gives them."""
        return self.uses_nodes or any(self._pools.values())

    def addresses(self, service: Service) -> Assignment:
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
        return Assignment(self._of_pools(service, pools), {})

    def _of_pools(self, service: Service, pools: Sequence[Pool]) -> list[Address]:
        holders: dict[str, list[Service]] = defaultdict(list)
        for other in (s for s in self._services.all() if s.key != service.key):
            for ingress in other.status.load_balancer.ingress:
                holders[ingress.ip].append(other)

        # A machine may have got an address of the pool since the pool was set.
        api = self._slices.indexed(BY_SERVICE, str(machines.API_SERVICE))
        owners = {str(address): owner for address, owner in machines.owners(self._nodes.all(), api).items()}

        def conflict(text: str) -> str:
            return next(filter(None, (_sharing_conflict(service, other) for other in holders.get(text, ()))), "")

        field, requested = _requested(service)
        for text in requested:
            if not any(_within(text, pool) for pool in pools):
                raise NoAddressError(f"{field} {text[:80]} is not in the cluster's load_balancer_addresses")
            if owner := owners.get(str(ip.parse_address(text))):
                raise NoAddressError(f"{field} {text} is the address of {owner}")
            if why := conflict(str(ip.parse_address(text))):
                raise NoAddressError(f"{field} {text} is another Service's: {why}")
        own = (ingress.ip for ingress in service.status.load_balancer.ingress if ingress.ip)
        shared = sorted(holders) if _sharing_key(service) else []
        kept = [*requested, *(text for text in (*own, *shared) if text not in owners and not conflict(text))]
        used = {*holders, *owners}
        # One exhausted pool must not cost the Service its address in the other.
        addresses = [address for pool in pools if (address := next_address(pool, used, kept)) is not None]
        if not addresses:
            raise NoAddressError("every address of load_balancer_addresses is taken, or ends in .0 or .255")
        return addresses

    def _of_nodes(self, service: Service) -> Assignment:
        # Nodes whose proxy has one of the ports are left out; if that leaves none, the port is refused instead.
        tcp_ports = {port.port for port in service.spec.ports if port.protocol == "TCP"}
        nodes = [node for node in self._nodes.all() if EXCLUDED not in node.metadata.labels]
        nodes = [node for node in nodes if tcp_ports.isdisjoint(proxy_ports(node).values())] or nodes
        proxied = {port for node in nodes for port in proxy_ports(node).values()}
        taken = self._taken(service, nodes)
        refusals = {(port.protocol, port.port): self._why_not(port, proxied, taken) for port in service.spec.ports}
        refused = {port: reason for port, reason in refusals.items() if reason}
        if len(refused) == len(refusals):
            return Assignment([], refused)
        here = None
        if service.spec.external_traffic_policy == "Local":
            slices = self._slices.indexed(BY_SERVICE, str(service.key))
            here = {e.node_name for s in slices for e in s.endpoints if e.conditions.ready is not False}
        chosen = [node for node in nodes if is_load_balancer_node(node) and (here is None or node.name in here)]
        parsed = (ip.parse_address(text) for node in chosen for text in node.serving_ips)
        addresses = {a for a in parsed if isinstance(a, IPv4Address) and not ip.special_purpose(a)}
        # Programs that want one address take the first.
        public = {text for node in chosen for text in node.public_ips}
        return Assignment(sorted(addresses, key=lambda a: (str(a) not in public, a)), refused)

    def _why_not(self, port: ServicePort, proxied: set[int], taken: Mapping[tuple[str, int], Key]) -> str:
        """Why a port of the nodes cannot be the Service's; empty when it can."""
        if (port.protocol, port.port) in self._reserved:
            return f"port {port.port} is the nodes' own"
        if port.protocol == "TCP" and port.port in proxied:
            return f"port {port.port} of the nodes serves Ingresses"
        other = taken.get((port.protocol, port.port))
        return "" if other is None else f"port {port.port} of the nodes is Service {other}'s"

    def _taken(self, service: Service, nodes: Sequence[Node]) -> dict[tuple[str, int], Key]:
        """The ports of the nodes that other Services have: as node ports, load balancers or by externalIPs."""
        addresses = {text for node in nodes for text in node.serving_ips}
        # What it serves stays its own, whatever another Service has written into its externalIPs since.
        served = _served(service)
        taken: dict[tuple[str, int], Key] = {}
        for other in self._services.all():
            if other.key == service.key:
                continue
            spec = other.spec
            ports = _served(other) if is_ours(other) else set()
            if spec.type != "ClusterIP":
                ports.update((port.protocol, port.node_port) for port in spec.ports if port.node_port)
            if not addresses.isdisjoint(spec.external_ips):
                ports |= {(port.protocol, port.port) for port in spec.ports} - served
            taken.update(dict.fromkeys(ports, other.key))
        return taken


def _requested(service: Service) -> tuple[str, list[str]]:
    """Where a Service asks for certain addresses, and for which."""
    for key in _REQUESTS:
        if texts := service.metadata.annotations.get(key, "").replace(",", " ").split():
            return f"the annotation {key}", texts
    return "spec.loadBalancerIP", [service.spec.load_balancer_ip] if service.spec.load_balancer_ip else []


def _sharing_key(service: Service) -> str:
    return next(filter(None, map(service.metadata.annotations.get, _SHARING_KEYS)), "")


def _sharing_conflict(service: Service, other: Service) -> str:
    """Why a Service cannot have the address that another has; empty if it can."""
    # Anybody who can read the key could otherwise take ports of another namespace's address.
    if service.namespace != other.namespace:
        return "only Services of one namespace can share an address"
    if not _sharing_key(service) or _sharing_key(service) != _sharing_key(other):
        return f"to share it with {other.name}, both need the same value in the annotation {_SHARING_KEYS[0]}"
    own, others = ({(port.protocol, port.port) for port in s.spec.ports} for s in (service, other))
    if both := own & others:
        return "{} has {} port {}".format(other.name, *min(both))
    # One node answers for the address, and it must suit both.
    policies = {s.spec.external_traffic_policy == "Local" for s in (service, other)}
    if True in policies and (len(policies) > 1 or service.spec.selector != other.spec.selector):
        return f"with externalTrafficPolicy Local, {other.name} needs the same policy and selector"
    return ""


def _served(service: Service) -> set[tuple[str, int]]:
    """The ports that a Service's load balancer serves; every address has the same."""
    ingress = service.status.load_balancer.ingress
    return (
        {(port.protocol, port.port) for port in service.spec.ports} - ingress[0].refused_ports() if ingress else set()
    )


def summary(refused: Mapping[tuple[str, int], str]) -> str:
    """The reasons why ports are refused, as one message of bounded length."""
    more = [f"and {len(refused) - _MAX_REASONS} more"] if len(refused) > _MAX_REASONS else []
    return "; ".join([*list(refused.values())[:_MAX_REASONS], *more])


def is_load_balancer_node(node: Node) -> bool:
    """Whether clients outside may be sent to the node."""
    return node.ready and not node.deleting and bool(node.internal_ip) and EXCLUDED not in node.metadata.labels


def next_address(pool: Pool, used: set[str], kept: Sequence[str]) -> Address | None:
    """The first of `kept` that is in the pool, or else the lowest free address; None when the pool is exhausted."""
    for text in kept:
        if _within(text, pool):
            return ip.parse_address(text)
    for network in pool:
        for address in network:
            # Some clients take these for a network's or a broadcast address, whatever the range.
            if address.packed[-1] not in (0, 255) and str(address) not in used:
                return address
    return None


def _within(text: str, pool: Pool) -> bool:
    address = ip.parse_address(text)
    return address is not None and any(address in network for network in pool)


def is_ours(service: Service) -> bool:
    """Whether the cluster itself gives the Service its addresses."""
    return service.spec.type == "LoadBalancer" and not service.spec.load_balancer_class
