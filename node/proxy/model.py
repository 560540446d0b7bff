"""What a Service means on this node: which addresses lead to which endpoints, and by which policy. Pure.

Backends compile this; they never look at a Service themselves.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_network
from typing import NamedTuple

from kybern.api.types import Endpoint, EndpointSlice, Service, ServicePort
from kybern.key import Key
from node.network.addresses import Address, Network, parse_any

log = logging.getLogger(__name__)

# Services with this annotation are answered by the node itself (the cluster DNS).
NODE_LOCAL = "kybern.io/node-local"
# Services with this label belong to another proxy.
OTHER_PROXY = "service.kubernetes.io/service-proxy-name"

PROTOCOLS = ("tcp", "udp", "sctp")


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
    # externalIPs, and the load balancer's addresses, which only `sources` may use (None: everyone).
    external_ips: tuple[Address, ...]
    ingress_ips: tuple[Address, ...]
    sources: tuple[Network, ...] | None
    # On every address of the node; 0 when it has none.
    node_port: int
    # Seconds for which a client stays with its endpoint; 0 for no affinity.
    affinity: int
    # The serving endpoints in the whole cluster, and on this node.
    endpoints: tuple[Target, ...]
    local: tuple[Target, ...]
    # Whether the internal and the external traffic policy are Local.
    internal_local: bool
    external_local: bool
    # Endpoints that may be on this node, including those that name no node (hand-written slices).
    here: tuple[Target, ...] = ()
    # Endpoints that end and still serve: new clients get others, flows that they have stay with them.
    ending: tuple[Target, ...] = ()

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
    def label(self) -> str:
        """`namespace/name:port`, for comments and logs."""
        return f"{self.service}:{self.name or self.port}"


def resolve(
    service: Service, slices: Iterable[EndpointSlice], node: str, family: str = "IPv4"
) -> tuple[PortRoute, ...]:
    """The routes of a Service on the node of that name; none when there is nothing to route.

    `family`: of which addresses, as EndpointSlices call it.
    """
    spec = service.spec
    cluster_ips = _addresses(service, "clusterIPs", spec.cluster_ips or (spec.cluster_ip,), family)
    if not cluster_ips or spec.type == "ExternalName" or _is_left_alone(service):
        return ()
    affinity = 0
    if spec.session_affinity == "ClientIP":
        config = spec.session_affinity_config
        affinity = config.client_ip.timeout_seconds if config and config.client_ip else 10800
    balanced = service.status.load_balancer.ingress if spec.type == "LoadBalancer" else ()
    present = [found for found in slices if found.address_type == family]
    routes = []
    for port in spec.ports:
        protocol = port.protocol.lower()
        if protocol not in PROTOCOLS or not _is_port(port.port):
            log.warning("service %s: port %s/%s cannot be routed", service.key, port.port, port.protocol)
            continue
        # A refused port belongs to something else, such as the node's sshd.
        ingress = [i.ip for i in balanced if i.ip and i.ip_mode != "Proxy" and i.serves(port)]
        offered = _offered(port, present)
        endpoints, local = _serving(offered), _serving([pair for pair in offered if pair[0].node_name == node])
        routes.append(
            PortRoute(
                service=service.key,
                name=port.name,
                protocol=protocol,
                port=port.port,
                cluster_ips=cluster_ips,
                external_ips=_addresses(service, "externalIPs", spec.external_ips, family),
                ingress_ips=_addresses(service, "ingress", ingress, family),
                sources=_sources(service, spec.load_balancer_source_ranges, family),
                node_port=port.node_port if spec.type in ("NodePort", "LoadBalancer") else 0,
                affinity=affinity,
                endpoints=endpoints,
                local=local,
                internal_local=spec.internal_traffic_policy == "Local",
                external_local=spec.external_traffic_policy == "Local",
                here=tuple(sorted({*local, *(set(endpoints) & {t for e, t in offered if not e.node_name})})),
                ending=tuple(sorted({target for endpoint, target in offered if _ends(endpoint)})),
            )
        )
    return tuple(routes)


def _is_left_alone(service: Service) -> bool:
    return service.metadata.annotations.get(NODE_LOCAL) == "true" or OTHER_PROXY in service.metadata.labels


def _offered(port: ServicePort, slices: Sequence[EndpointSlice]) -> list[tuple[Endpoint, Target]]:
    """All endpoints of a port, whatever their state."""
    everywhere: list[tuple[Endpoint, Target]] = []
    for found in slices:
        for offered in found.ports:
            if offered.name == port.name and offered.protocol == port.protocol and _is_port(offered.port):
                everywhere += _targets(found.endpoints, offered.port or 0)
    return everywhere


def _targets(endpoints: Iterable[Endpoint], port: int) -> Iterable[tuple[Endpoint, Target]]:
    for endpoint in endpoints:
        # All addresses of an endpoint are the same pod; by convention the first is used.
        for address in endpoint.addresses[:1]:
            parsed = parse_any(address)
            if parsed is None:
                log.warning("the endpoint address %r is not an IP address", address)
            else:
                yield endpoint, Target(parsed, port)


def _serving(candidates: Collection[tuple[Endpoint, Target]]) -> tuple[Target, ...]:
    """The ready endpoints or, failing that, the terminating ones that still serve."""
    chosen = {target for endpoint, target in candidates if endpoint.conditions.ready is not False}
    if not chosen:
        chosen = {target for endpoint, target in candidates if _ends(endpoint)}
    return tuple(sorted(chosen))


def _ends(endpoint: Endpoint) -> bool:
    """Whether it is on its way out and still serves."""
    return bool(endpoint.conditions.terminating) and endpoint.conditions.serving is not False


def _is_port(number: int | None) -> bool:
    return number is not None and 0 < number < 65536


def _addresses(service: Service, field: str, texts: Iterable[str], family: str) -> tuple[Address, ...]:
    """The addresses of the family among the texts."""
    found = []
    for text in texts:
        if not text or text == "None" or not _is_of(text, family):
            continue
        parsed = parse_any(text)
        if parsed is None:
            log.warning("service %s: %s: %r is not an address", service.key, field, text)
        else:
            found.append(parsed)
    return tuple(dict.fromkeys(found))


def _sources(service: Service, texts: Sequence[str], family: str) -> tuple[Network, ...] | None:
    """The ranges of the family among the texts. A list without any is a closed door, no list an open one."""
    if not texts:
        return None
    found = []
    for text in texts:
        if not _is_of(text, family):
            continue
        try:
            found.append(ip_network(text.strip(), strict=False))
        except ValueError:
            log.warning("service %s: loadBalancerSourceRanges: %r is not a range", service.key, text)
    return tuple(found)


def _is_of(text: str, family: str) -> bool:
    return (":" in text) == (family == "IPv6")
