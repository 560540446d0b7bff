"""What a Service means on this node: which addresses lead to which endpoints, and by which policy. Pure.

Backends compile this; they never look at a Service themselves.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import NamedTuple
from zlib import crc32

from kybern.api.records.compose.docker_network import ALL_PORTS, asks_for
from kybern.api.syntax import ip
from kybern.api.types import Endpoint, EndpointSlice, Service, ServicePort
from kybern.api.types.network import EndpointConditions, EndpointHints, Hint
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT, NODE_LOCAL
from kybern.key import Key
from kybern.struct import replace as replace_view
from node.network.ipam import Address, Network, parse_any
from node.network.metadata import is_metadata

# Services with the first label belong to another proxy. kube-proxy also skips those with the second.
OTHER_PROXY = "service.kubernetes.io/service-proxy-name"
_HEADLESS = "service.kubernetes.io/headless"

PROTOCOLS = ("tcp", "udp", "sctp")
# The protocol of a route that translates only the address. Its port and those of its targets are 0.
ALL_PROTOCOLS = "all"

# The most entries (see `entries_of`) that a node makes for one Service.
MAX_SERVICE_ENTRIES = 50_000
# With an affinity, each endpoint of each port has a list of clients, which costs the kernel as much as this many rules.
_AFFINITY_ENTRIES = 50
_DEFAULT_AFFINITY = 10800
_MAX_AFFINITY = 86400
_MAX_SEARCHED_SLICES = 16
# What iptables takes in a comment, and prints back unchanged.
_UNSAFE = re.compile(r"[^-\w./:@]", re.ASCII)
_MAX_COMMENT = 255
_WITH_NODE_PORTS = ("NodePort", "LoadBalancer")
_NO_HINTS = EndpointHints()
_READY = EndpointConditions(ready=True)
_LAST_RESORT = EndpointConditions(ready=False, serving=True, terminating=True)


class Target(NamedTuple):
    """An endpoint's address and port."""

    address: Address
    port: int

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if self.address.version == 6 else f"{self.address}:{self.port}"


@dataclass(frozen=True)
class PortRoute:
    """One port of a Service."""

    service: Key
    name: str
    protocol: str
    port: int
    cluster_ips: tuple[Address, ...]
    # externalIPs, and the load balancer's addresses. Only `sources` may use these and the node port (None: everyone).
    external_ips: tuple[Address, ...]
    ingress_ips: tuple[Address, ...]
    sources: tuple[Network, ...] | None
    # On every address of the node; 0 when it has none.
    node_port: int
    # Seconds for which a client stays with its endpoint; 0 for no affinity.
    affinity: int
    # The serving endpoints in the whole cluster (those that are hinted for this node, if any), and on this node.
    endpoints: tuple[Target, ...]
    local: tuple[Target, ...]
    # Whether the internal and the external traffic policy are Local.
    internal_local: bool
    external_local: bool
    # Endpoints that may be on this node, including those that name no node (hand-written slices).
    here: tuple[Target, ...] = ()
    # Endpoints that end and still serve: new clients get others, flows that they have stay with them.
    terminating: tuple[Target, ...] = ()
    # Who may use the node port besides `sources`: a load balancer outside of the cluster.
    balancers: tuple[Network, ...] = ()

    @property
    def internal(self) -> tuple[Target, ...]:
        """The endpoints for clients of the ClusterIP."""
        return self.local if self.internal_local else self.endpoints

    @property
    def external(self) -> tuple[Target, ...]:
        """The endpoints for clients from outside."""
        return self.local if self.external_local else self.endpoints

    @property
    def has_external(self) -> bool:
        """Whether it can be reached from outside at all."""
        return bool(self.node_port or self.external_ips or self.ingress_ips)

    @property
    def carries_udp(self) -> bool:
        """Whether it has UDP flows, which do not end by themselves when an endpoint goes."""
        return self.protocol in ("udp", ALL_PROTOCOLS)

    @property
    def label(self) -> str:
        """`namespace/name:port`, for comments and logs."""
        return _UNSAFE.sub("_", f"{self.service}:{self.name or self.port}")[:_MAX_COMMENT]


def entries_of(routes: Iterable[PortRoute]) -> int:
    """The size of routes in the packet filter: for each port, its addresses times its endpoints, and its ranges."""
    total = 0
    for route in routes:
        addresses = len(route.cluster_ips) + len(route.external_ips) + len(route.ingress_ips)
        if route.node_port:
            addresses += 1
        endpoints = max(1, len(route.endpoints), len(route.local))
        total += (addresses + (_AFFINITY_ENTRIES if route.affinity else 0)) * endpoints
        total += len(route.sources or ()) + len(route.balancers)
    return total


def resolve(
    service: Service,
    slices: Iterable[EndpointSlice],
    node: str,
    family: str = "IPv4",
    *,
    zone: str = "",
    limit: int = MAX_SERVICE_ENTRIES,
    problems: list[str] | None = None,
) -> tuple[PortRoute, ...]:
    """The routes of a Service on the node of that name; none when there is nothing to route.

    Args:
        service: as it is stored, which may be older than today's validation.
        slices: its EndpointSlices.
        node: the node's name.
        family: of which addresses, as EndpointSlices call it.
        zone: the node's zone.
        limit: the most entries. Beyond it each node uses a part of the endpoints, then gives up external addresses.
        problems: gets a message for everything that is left out.
    """
    problems = [] if problems is None else problems
    spec = service.spec
    cluster_ips = _addresses(spec.cluster_ips or (spec.cluster_ip,), family, problems)
    if not cluster_ips or spec.type == "ExternalName" or _should_skip(service):
        return ()
    all_ports = _has_all_ports(service, problems)
    slices = _healthy_first(list(map(_without_terminating, slices))) if all_ports else slices
    if LABEL_COMPOSE_PROJECT in service.metadata.labels:
        slices = _unhealthy_if_no_other(list(slices))
    affinity = _affinity(service)
    outside = _ExternalAddresses.of(service, family, problems)
    # Entries for each port and endpoint.
    width = len(cluster_ips) + (_AFFINITY_ENTRIES if affinity else 0)
    if any(port.node_port for port in spec.ports):
        width += 1
    room = limit // max(1, len(spec.ports))
    max_endpoints = (room - len(outside.sources or ())) // (width + outside.size)
    excess = f"it exceeds the limit of {MAX_SERVICE_ENTRIES:,} entries on a node, or what its namespace has left"
    if max_endpoints < 1:
        # Without its ranges, a node port would be open to everybody.
        outside, max_endpoints = _ExternalAddresses(sources=() if service.source_ranges else None), room // width
        problems.append(f"{'its external addresses are' if max_endpoints else 'it is'} not served: {excess}")
        if not max_endpoints:
            return ()
    pool = _Endpoints(
        [endpoint_slice for endpoint_slice in slices if endpoint_slice.address_type == family],
        node,
        zone,
        family,
        max_endpoints,
        problems,
    )
    routes = []
    for port in spec.ports:
        protocol = port.protocol.lower()
        if protocol not in PROTOCOLS or not _is_port(port.port):
            problems.append(f"port {port.port}/{port.protocol[:16]} is not valid")
            continue
        endpoints, local, here, terminating = pool.of(port)
        routes.append(
            PortRoute(
                service=service.key,
                name=port.name,
                protocol=protocol,
                port=port.port,
                cluster_ips=cluster_ips,
                external_ips=outside.external_ips,
                # A refused port belongs to something else, such as the node's sshd.
                ingress_ips=tuple(a for a, refused in outside.ingress if (port.protocol, port.port) not in refused),
                sources=outside.sources,
                node_port=port.node_port if spec.type in _WITH_NODE_PORTS and _is_port(port.node_port) else 0,
                affinity=affinity,
                endpoints=endpoints,
                local=local,
                internal_local=spec.internal_traffic_policy == "Local",
                external_local=spec.external_traffic_policy == "Local",
                here=here,
                terminating=terminating,
            )
        )
    if pool.truncated:
        problems.append(f"this node uses only a part of its endpoints: {excess}")
    return tuple(map(_on_all_ports, routes) if all_ports else routes)


def _has_all_ports(service: Service, problems: list[str]) -> bool:
    if not asks_for(service, ALL_PORTS):
        return False
    spec = service.spec
    # The API requires a port. With a TCP port, the Ingress proxy would use the address, and judge it by that port.
    placeholder = len(spec.ports) == 1 and spec.ports[0].protocol == "UDP"
    if placeholder and spec.type == "ClusterIP" and not spec.external_ips and not _affinity(service):
        return True
    problems.append(f"{ALL_PORTS} needs the type ClusterIP, one UDP port, and no externalIPs or session affinity")
    return False


def _without_terminating(endpoint_slice: EndpointSlice) -> EndpointSlice:
    """The slice with its terminating endpoints as a last resort, even if the Service publishes them as ready."""
    endpoints = (
        replace_view(e, conditions=_LAST_RESORT) if e.conditions.terminating else e for e in endpoint_slice.endpoints
    )
    return replace_view(endpoint_slice, endpoints=tuple(endpoints))


def _healthy_first(slices: list[EndpointSlice]) -> list[EndpointSlice]:
    """The slices without unhealthy endpoints while there is a healthy one. A new pod may not be listening yet."""
    conditions = (endpoint.conditions for each in slices for endpoint in each.endpoints)
    if not any(c.serving and not c.terminating for c in conditions):
        return slices
    return [
        replace_view(each, endpoints=tuple(e for e in each.endpoints if e.conditions.serving is not False))
        for each in slices
    ]


def _unhealthy_if_no_other(slices: list[EndpointSlice]) -> list[EndpointSlice]:
    """Under Docker, a failing health check closes no port. Healthy pods still come first, which rollouts need."""
    conditions = (endpoint.conditions for each in slices for endpoint in each.endpoints)
    if any(c.ready is not False or (c.terminating and c.serving is not False) for c in conditions):
        return slices
    return [
        replace_view(
            each,
            endpoints=tuple(replace_view(e, conditions=_READY) for e in each.endpoints if not e.conditions.terminating),
        )
        for each in slices
    ]


def _on_all_ports(route: PortRoute) -> PortRoute:
    endpoints, local, here, terminating = (
        tuple(dict.fromkeys(Target(target.address, 0) for target in targets))
        for targets in (route.endpoints, route.local, route.here, route.terminating)
    )
    return replace(
        route, protocol=ALL_PROTOCOLS, port=0, endpoints=endpoints, local=local, here=here, terminating=terminating
    )


def _should_skip(service: Service) -> bool:
    labels = service.metadata.labels
    return service.metadata.annotations.get(NODE_LOCAL) == "true" or OTHER_PROXY in labels or _HEADLESS in labels


def _affinity(service: Service) -> int:
    if service.spec.session_affinity != "ClientIP":
        return 0
    config = service.spec.session_affinity_config
    seconds = config.client_ip.timeout_seconds if config and config.client_ip else _DEFAULT_AFFINITY
    return seconds if 0 < seconds <= _MAX_AFFINITY else _DEFAULT_AFFINITY


@dataclass(frozen=True)
class _ExternalAddresses:
    """A Service's addresses for clients outside; those of its load balancer come with the ports that they refuse."""

    external_ips: tuple[Address, ...] = ()
    ingress: tuple[tuple[Address, set[tuple[str, int]]], ...] = ()
    sources: tuple[Network, ...] | None = None

    @classmethod
    def of(cls, service: Service, family: str, problems: list[str]) -> _ExternalAddresses:
        entries = service.status.load_balancer.ingress if service.spec.type == "LoadBalancer" else ()
        ingress = {
            address: entry.refused_ports()
            for entry in entries
            if entry.ip_mode != "Proxy"
            for address in _addresses([entry.ip], family, problems)
        }
        external_ips = _addresses(service.spec.external_ips, family, problems)
        return cls(external_ips, tuple(ingress.items()), _sources(service.source_ranges, family, problems))

    @property
    def size(self) -> int:
        return len(self.external_ips) + len(self.ingress)


@dataclass
class _Slice:
    """A slice's addresses by their state."""

    ready: list[Address] = field(default_factory=list)
    terminating: list[Address] = field(default_factory=list)
    local_ready: list[Address] = field(default_factory=list)
    local_terminating: list[Address] = field(default_factory=list)
    # The ready ones that are hinted for this node and for its zone; None if a ready one has no such hints.
    for_node: list[Address] | None = field(default_factory=list)
    for_zone: list[Address] | None = field(default_factory=list)
    # Those that name no node.
    unplaced: set[Address] = field(default_factory=set)


class _Endpoints:
    """A Service's endpoints, read once for all of its ports; no port gets more than `max_endpoints`."""

    def __init__(
        self, slices: list[EndpointSlice], node: str, zone: str, family: str, max_endpoints: int, problems: list[str]
    ) -> None:
        self.truncated = False
        self._max_endpoints = max_endpoints
        self._by_port: dict[tuple[str, str], list[tuple[_Slice, int]]] = defaultdict(list)
        # Each node has an order of its own, so that all endpoints get clients when no node uses all of them.
        salt = crc32(node.encode()) | 1
        for endpoint_slice in sorted(slices, key=lambda s: _shuffled(crc32(s.name.encode()), salt)):
            read = _Slice()
            usable = [(a, e) for e in endpoint_slice.endpoints if (a := _address_of(e, family, problems)) is not None]
            for address, endpoint in sorted(usable, key=lambda pair: _shuffled(int(pair[0]), salt)):
                _classify(read, address, endpoint, node, zone)
            for port in endpoint_slice.ports:
                if port.port is not None and _is_port(port.port):
                    self._by_port[port.name, port.protocol].append((read, port.port))

    def of(self, port: ServicePort) -> tuple[tuple[Target, ...], ...]:
        """A port's `endpoints`, `local`, `here` and `terminating`."""
        offers = self._by_port.get((port.name, port.protocol), ())
        terminating = self._take((s.terminating, number) for s, number in offers)
        # The nearest ready endpoints or, failing that, the terminating ones that still serve.
        endpoints = (
            self._take_hinted([(s.for_node, number) for s, number in offers])
            or self._take_hinted([(s.for_zone, number) for s, number in offers])
            or self._take((s.ready, number) for s, number in offers)
            or terminating
        )
        local = self._take((s.local_ready, number) for s, number in offers)
        local = local or self._take((s.local_terminating, number) for s, number in offers)
        unplaced = [s.unplaced for s, _ in offers if s.unplaced]
        # Many hand-written slices are not worth a search: a needless hairpin rule does no harm.
        many = len(unplaced) > _MAX_SEARCHED_SLICES
        here = {*local, *(t for t in endpoints if many or any(t.address in addresses for addresses in unplaced))}
        return endpoints, local, tuple(sorted(here, key=_order)), terminating

    def _take_hinted(self, offers: Sequence[tuple[list[Address] | None, int]]) -> tuple[Target, ...]:
        """Hints count only once all endpoints have them, or the first few would get all clients."""
        hinted = [(addresses, number) for addresses, number in offers if addresses is not None]
        return self._take(hinted) if len(hinted) == len(offers) else ()

    def _take(self, offers: Iterable[tuple[list[Address], int]]) -> tuple[Target, ...]:
        taken = list(
            islice((Target(a, number) for addresses, number in offers for a in addresses), self._max_endpoints + 1)
        )
        self.truncated |= len(taken) > self._max_endpoints
        return tuple(sorted(set(taken[: self._max_endpoints]), key=_order))


def _shuffled(number: int, salt: int) -> int:
    return number * salt & 0xFFFFFFFF


def _order(target: Target) -> tuple[int, int]:
    return int(target.address), target.port


def _address_of(endpoint: Endpoint, family: str, problems: list[str]) -> Address | None:
    # All addresses of an endpoint are the same pod; by convention the first is used.
    text = endpoint.addresses[0] if endpoint.addresses else ""
    address = parse_any(text)
    if address is None or not _is_of(text, family):
        problems.append(f"endpoint {text[:64]!r} is left out: it is not an {family} address")
    elif problem := ip.special_purpose(address):
        problems.append(f"endpoint {address} is left out: it {problem}")
    elif is_metadata(address):
        problems.append(f"endpoint {address} is left out: it is a cloud's metadata service")
    else:
        return address
    return None


def _classify(into: _Slice, address: Address, endpoint: Endpoint, node: str, zone: str) -> None:
    conditions, local = endpoint.conditions, endpoint.node_name == node
    if conditions.ready is not False:
        into.ready.append(address)
        into.local_ready += [address] if local else []
        hints = endpoint.hints or _NO_HINTS
        into.for_node = _add_hinted(into.for_node, address, hints.for_nodes, node)
        into.for_zone = _add_hinted(into.for_zone, address, hints.for_zones, zone)
    # On its way out, and still serving.
    if conditions.terminating and conditions.serving is not False:
        into.terminating.append(address)
        into.local_terminating += [address] if local else []
    if not endpoint.node_name:
        into.unplaced.add(address)


def _add_hinted(
    hinted: list[Address] | None, address: Address, hints: Sequence[Hint], here: str
) -> list[Address] | None:
    if hinted is None or not hints or not here:
        return None
    if any(hint.name == here for hint in hints):
        hinted.append(address)
    return hinted


def _is_port(number: int) -> bool:
    return 0 < number < 65536


def _addresses(texts: Iterable[str], family: str, problems: list[str]) -> tuple[Address, ...]:
    """The addresses of the family among the texts."""
    addresses = []
    for text in texts:
        if not text or text == "None" or not _is_of(text, family):
            continue
        parsed = parse_any(text)
        if parsed is None:
            problems.append(f"{text[:64]!r} is not served: it is not an IP address")
        else:
            addresses.append(parsed)
    return tuple(dict.fromkeys(addresses))


def _sources(texts: Sequence[str], family: str, problems: list[str]) -> tuple[Network, ...] | None:
    """The ranges of the family among the texts. A list without any is a closed door, no list an open one."""
    if not texts:
        return None
    networks = []
    for text in texts:
        if not _is_of(text, family):
            continue
        network = ip.parse_cidr(text)
        if network is None:
            problems.append(f"source range {text[:64]!r} admits nobody: it is not a CIDR range")
        else:
            networks.append(network)
    return tuple(dict.fromkeys(networks))


def _is_of(text: str, family: str) -> bool:
    return (":" in text) == (family == "IPv6")
