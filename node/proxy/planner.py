"""Decides which routes each Service and pod gets, given what is reserved, who else wants them, and the limits. Pure."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from kybern.api.types import EndpointSlice, Service
from kybern.api.types.base import Object
from kybern.config.rules.dualstack import Ipv6Ranges
from kybern.key import Key
from node.network.ipam import Address
from node.network.local_pods import PlacedPod
from node.proxy.balancers import balancer_sources
from node.proxy.host_ports import host_ports_of
from node.proxy.model import MAX_SERVICE_ENTRIES, PortRoute, Target, entries_of, resolve
from node.proxy.reserved import Reserved, restrict_host_port, restrict_service

log = logging.getLogger(__name__)

# Entries (see `entries_of`) of one namespace's Services together, and what each still gets beyond that.
MAX_NAMESPACE_ENTRIES = 100_000
MIN_SERVICE_ENTRIES = 100
# Of one pod.
MAX_HOST_PORTS = 20_000
_MAX_PROBLEMS = 3

# Who gets an address and port that several want: what the cluster assigned comes before what users wrote themselves.
_NODE_PORT, _LOAD_BALANCER, _EXTERNAL_IP, _HOST_PORT = range(4)

# Address (None for all of the node's), protocol and port.
_Socket = tuple[Address | None, str, int]
# Kind of the claim, age of the object, and its key.
_Rank = tuple[int, float, Key]


class ServiceInput(NamedTuple):
    """A Service with its slices, and this node's zone."""

    service: Service
    slices: Sequence[EndpointSlice]
    zone: str = ""


Input = ServiceInput | PlacedPod


@dataclass(frozen=True)
class Plan:
    """An object's routes, and what was left out of them. `about` is None when it is gone."""

    about: Object | None = None
    routes: tuple[PortRoute, ...] = ()
    problems: tuple[str, ...] = ()

    @property
    def problem(self) -> str:
        """The first problems, as one message."""
        distinct = list(dict.fromkeys(self.problems))
        more = ["and more"] if len(distinct) > _MAX_PROBLEMS else []
        return "; ".join([*distinct[:_MAX_PROBLEMS], *more])


def size_of(source: Input | None) -> int:
    """An upper bound of the work that planning and compiling an input take."""
    if source is None:
        return 1
    if isinstance(source, PlacedPod):
        return 1 + sum(len(c.ports) for c in (*source.pod.spec.containers, *source.pod.spec.init_containers))
    service, slices, _ = source
    addresses = 1 + len(service.spec.external_ips) + len(service.status.load_balancer.ingress)
    endpoints = (
        1
        + len(service.source_ranges)
        + sum(len(endpoint_slice.endpoints) + len(endpoint_slice.ports) for endpoint_slice in slices)
    )
    return (1 + len(service.spec.ports)) * addresses * endpoints


class Planner:
    """Remembers each object's wishes, because a change of one may free or take a port of another."""

    def __init__(self, node: str, ipv6: Ipv6Ranges | None) -> None:
        """With `ipv6` it plans IPv6 instead of IPv4."""
        self._node = node
        self._ipv6 = ipv6
        self._reserved = Reserved()
        self._desired: dict[Key, Plan] = {}
        self._claims: dict[_Socket, dict[Key, _Rank]] = {}
        self._claimed: dict[Key, Mapping[_Socket, _Rank]] = {}
        self._entries: dict[Key, int] = {}
        self._namespace_entries: Counter[str] = Counter()
        # Objects to plan again when what is reserved changes, and when their namespace may have room again.
        self.exposed: set[Key] = set()
        self.starved: set[Key] = set()

    def update(self, inputs: Mapping[Key, Input | None], reserved: Reserved) -> dict[Key, Plan]:
        """The new plans of these objects (None: it is gone), and of the others that are affected."""
        self._reserved = reserved
        affected = set(inputs)
        contested: dict[_Socket, Key | None] = {}
        # Small objects first, so that the large ones are those that meet a limit.
        for key in sorted(inputs, key=lambda key: (size_of(inputs[key]), key)):
            self._forget(key, contested)
            source = inputs[key]
            if source is not None:
                self._claim(key, self._desired_plan(key, source), contested)
        for socket, before in contested.items():
            if (after := self._holder(socket)) != before:
                affected.update(key for key in (before, after) if key is not None)
        return {key: self._granted(key) for key in affected}

    def _desired_plan(self, key: Key, source: Input) -> Plan:
        problems: list[str] = []
        about: Object = source.pod if isinstance(source, PlacedPod) else source.service
        try:
            if isinstance(source, PlacedPod):
                routes = self._host_ports(source, problems)
            else:
                routes = self._service(key, source, problems)
        except Exception:
            # One object that this code cannot read must not keep the others from their changes.
            log.exception("%s cannot be routed", key)
            routes, problems = (), ["it cannot be routed; the node's log says why"]
        outside = (t for route in routes for t in route.endpoints if not self._reserved.is_pod(t.address))
        if problems or any(route.has_external for route in routes) or any(outside):
            self.exposed.add(key)
        return Plan(about, routes, tuple(problems))

    def _host_ports(self, placed: PlacedPod, problems: list[str]) -> tuple[PortRoute, ...]:
        routes = host_ports_of(placed, self._ipv6, problems)
        if len(routes) > MAX_HOST_PORTS:
            problems.append(f"only its first {MAX_HOST_PORTS:,} host ports are served")
        return tuple(restrict_host_port(route, self._reserved, problems) for route in routes[:MAX_HOST_PORTS])

    def _service(self, key: Key, source: ServiceInput, problems: list[str]) -> tuple[PortRoute, ...]:
        room = MAX_NAMESPACE_ENTRIES - self._namespace_entries[key.namespace]
        limit = max(MIN_SERVICE_ENTRIES, min(MAX_SERVICE_ENTRIES, room))
        family = "IPv4" if self._ipv6 is None else "IPv6"
        routes = resolve(
            source.service, source.slices, self._node, family, zone=source.zone, limit=limit, problems=problems
        )
        if problems and limit < MAX_SERVICE_ENTRIES:
            self.starved.add(key)
        if source.service.source_ranges:
            balancers = balancer_sources(source.service, self._reserved, 4 if self._ipv6 is None else 6)
            routes = tuple(replace(route, balancers=balancers) for route in routes)
        self._entries[key] = entries_of(routes)
        self._namespace_entries[key.namespace] += self._entries[key]
        return tuple(restrict_service(route, self._reserved, problems) for route in routes)

    # --- who holds an address and port

    def _forget(self, key: Key, contested: dict[_Socket, Key | None]) -> None:
        self._desired.pop(key, None)
        self.exposed.discard(key)
        self.starved.discard(key)
        self._namespace_entries[key.namespace] -= self._entries.pop(key, 0)
        if not self._namespace_entries[key.namespace]:
            del self._namespace_entries[key.namespace]
        for socket in self._claimed.pop(key, ()):
            if socket not in contested:
                contested[socket] = self._holder(socket)
            del self._claims[socket][key]
            if not self._claims[socket]:
                del self._claims[socket]

    def _claim(self, key: Key, plan: Plan, contested: dict[_Socket, Key | None]) -> None:
        self._desired[key] = plan
        created = plan.about.metadata.creation_timestamp if plan.about is not None else None
        age = created.timestamp() if created is not None else 0.0
        claimed: dict[_Socket, _Rank] = {}
        for socket, kind in self._sockets(plan):
            claimed[socket] = min((kind, age, key), claimed.get(socket, (kind, age, key)))
        for socket, rank in claimed.items():
            if socket not in contested:
                contested[socket] = self._holder(socket)
            self._claims.setdefault(socket, {})[key] = rank
        if claimed:
            self._claimed[key] = claimed

    def _sockets(self, plan: Plan) -> Iterator[tuple[_Socket, int]]:
        service = plan.about if isinstance(plan.about, Service) else None
        if service is not None and service.spec.health_check_node_port:
            yield (None, "tcp", service.spec.health_check_node_port), _NODE_PORT
        for route in plan.routes:
            if route.node_port:
                yield (None, route.protocol, route.node_port), _NODE_PORT if service else _HOST_PORT
            for address in route.ingress_ips:
                yield self._socket(address, route), _LOAD_BALANCER
            for address in route.external_ips:
                yield self._socket(address, route), _EXTERNAL_IP if service else _HOST_PORT

    def _socket(self, address: Address, route: PortRoute) -> _Socket:
        # A node port is on every address of every node, and a rule for one address would come before it.
        competes = route.port in self._reserved.node_ports and address in self._reserved.nodes
        return None if competes else address, route.protocol, route.port

    def _holder(self, socket: _Socket) -> Key | None:
        claims = self._claims.get(socket)
        return min(claims.values())[-1] if claims else None

    def _granted(self, key: Key) -> Plan:
        plan = self._desired.get(key, Plan())
        lost = {socket for socket in self._claimed.get(key, ()) if self._holder(socket) != key}
        if not lost:
            return plan
        routes = tuple(
            replace(
                route,
                external_ips=tuple(a for a in route.external_ips if self._socket(a, route) not in lost),
                ingress_ips=tuple(a for a in route.ingress_ips if self._socket(a, route) not in lost),
                node_port=0 if (None, route.protocol, route.node_port) in lost else route.node_port,
            )
            for route in plan.routes
        )
        taken = sorted(f"port {port} of the node" if a is None else str(Target(a, port)) for a, _, port in lost)
        problems = (f"{what} is not served: another Service or pod has it" for what in taken)
        return Plan(plan.about, routes, (*plan.problems, *problems))
