"""Keeps the table of `rules.py` in step with service routing. Reads /proc and Nodes, writes nftables and the Node."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

from typing_extensions import override

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.nodes import ports_in_use
from kybern.api.types import Node
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.command import CommandError
from kybern.key import Key
from node.network.ipam import Address, Network, parse_any
from node.network.linux import sysctl
from node.network.linux.host_firewall import read_rules
from node.network.linux.nft import Table
from node.proxy.host_ports import pod_of
from node.proxy.interface import RoutingBackend, RoutingError
from node.proxy.model import PortRoute
from node.proxy.published import programs
from node.proxy.published.legacy import InheritedPorts
from node.proxy.published.rules import HOOKS, PORTS_TABLE, compile_frame, compile_published, ports_of

log = logging.getLogger(__name__)

# Seconds until the cluster's own hosts and pods notice that a program has taken a published port, or given it up.
PROGRAMS_INTERVAL = 5.0
# Seconds for which a program that has stopped may be restarting.
_RESTART_TIMEOUT = 600.0

# A protocol and a number.
_Port = tuple[str, int]


class Gate(RoutingBackend):
    """Implements `RoutingBackend` for one IP version, around the backend that routes."""

    def __init__(
        self,
        backend: RoutingBackend,
        pods: Network,
        inherited: InheritedPorts,
        own: Callable[[], Collection[Address]],
        others: Callable[[], Iterator[tuple[Address, str, int]]],
    ) -> None:
        """`own` returns the host's addresses, and `others` the ports that programs of other hosts have."""
        self.inherited = inherited
        # The published ports that programs of this host have.
        self.in_use: frozenset[tuple[Address, str, int]] = frozenset()
        # Why the table is not as it should be.
        self.problem = ""
        self._backend = backend
        self._last_in_use: dict[tuple[str, int], float] = {}
        self._pods = pods
        self._own = own
        self._others = others
        self._table = Table("ip" if pods.version == 4 else "ip6", PORTS_TABLE, HOOKS)
        # All routes of each Service or pod that publishes a port.
        self._published: dict[Key, Sequence[PortRoute]] = {}
        # What has changed since the last write, with the routes that it had then.
        self._before: dict[Key, Sequence[PortRoute]] = {}
        # The ports that have been published since the kernel last took the table.
        self._unguarded: dict[Key, set[_Port]] = {}

    @override
    def set_nodes(self, addresses: Collection[Address]) -> None:
        self._backend.set_nodes(addresses)

    @override
    def set_service(self, service: Key, routes: Sequence[PortRoute]) -> None:
        self._backend.set_service(service, routes)
        before, published = self._published.get(service, ()), routes if any(ports_of(routes)) else ()
        if published or before:
            self._before.setdefault(service, before)
            self._published[service] = published

    @override
    async def check(self, services: Mapping[Key, Sequence[PortRoute]]) -> None:
        await self._backend.check(services)

    @override
    async def sync(self) -> int:
        return await self._around(self._backend.sync, full=False)

    @override
    async def resync(self) -> int:
        ports = {(_namespace(key), *port) for key, routes in self._published.items() for port in ports_of(routes)}
        if await self.inherited.review(ports):
            self._before = dict.fromkeys(self._published, ()) | self._before
        return await self._around(self._backend.resync, full=True)

    async def find_programs(self) -> bool:
        """Bring `in_use` up to date; returns whether it has changed."""
        before, ports = self.in_use, {port for routes in list(self._published.values()) for port in ports_of(routes)}
        own = [address for address in self._own() if address.version == self._pods.version]
        with suppress(OSError):
            self.in_use = await asyncio.to_thread(programs.in_use, ports, own) if ports else frozenset()
        now = asyncio.get_running_loop().time()
        self._last_in_use = {port: at for port, at in self._last_in_use.items() if now - at < _RESTART_TIMEOUT}
        self._last_in_use |= {(protocol, port): now for _, protocol, port in self.in_use}
        return self.in_use != before

    def was_in_use(self, protocol: str, port: int) -> bool:
        """Whether a program of the host has this published port, or had it a short while ago."""
        return (protocol, port) in self._last_in_use

    async def _around(self, write: Callable[[], Awaitable[int]], *, full: bool) -> int:
        """A port is in the table before it is routed, and until it is routed no more."""
        new = {key: set(ports_of(self._published[key])) - set(ports_of(old)) for key, old in self._before.items()}
        if any(new.values()):
            await self.find_programs()
        self._table.put("(frame)", compile_frame(self._pods, self._own(), (*self.in_use, *self._others())))
        for key, old in self._before.items():
            self._put(key, (*old, *self._published[key]))
        await self._apply(full=full)
        await self._withhold(new)
        written = await write()
        for key in self._before:
            self._put(key, self._published[key])
            if not self._published[key]:
                del self._published[key]
        self._before.clear()
        if not self.problem:
            await self._apply(full=False)
        return written

    async def _withhold(self, new: Mapping[Key, set[_Port]]) -> None:
        """Route a port that the table lacks only if the host's firewall admits all clients and no program has it."""
        for key, ports in new.items() if self.problem else ():
            self._unguarded.setdefault(key, set()).update(ports)
        unguarded = {key: ports for key, ports in self._unguarded.items() if self._published.get(key)}
        self._unguarded = unguarded if self.problem else {}
        asked = {port for ports in self._unguarded.values() for port in ports}
        refused = await asyncio.to_thread(self._not_open_to_all, asked) if asked else set()
        in_use = {(protocol, port) for _, protocol, port in self.in_use}
        for key, ports in unguarded.items():
            closed = ((refused - self.inherited.of(_namespace(key), ports)) | in_use) & ports if self.problem else set()
            self._backend.set_service(key, list(_without(self._published[key], closed)))

    def _not_open_to_all(self, ports: set[_Port]) -> set[_Port]:
        try:
            rules = read_rules(self._pods.version)
        except CommandError:
            return ports
        return {port for port in ports if not rules.judge(*port).is_open}

    def _put(self, key: Key, routes: Sequence[PortRoute]) -> None:
        inherited = self.inherited.of(_namespace(key), set(ports_of(routes)))
        self._table.put(str(key), compile_published(routes, inherited))

    async def _apply(self, *, full: bool) -> None:
        """A kernel that lacks a module for this table must not lose all Services."""
        try:
            if full:
                sysctl.apply_to_loopback()
            await self._table.apply(full=full)
            self.problem = ""
        except (OSError, RoutingError) as error:
            problem = f"new published ports stay closed unless the host's firewall opens them to all: {error}"
            if not self.problem:
                log.warning("%s", problem)
            self.problem = problem


def _without(routes: Sequence[PortRoute], closed: Collection[_Port]) -> Iterator[PortRoute]:
    """The routes without these published ports. A Service keeps its cluster IPs."""
    for route in routes:
        left = replace(route, external_ips=(), ingress_ips=()) if (route.protocol, route.port) in closed else route
        left = replace(left, node_port=0) if (route.protocol, route.node_port) in closed else left
        if left.cluster_ips or left.has_external:
            yield left


def _namespace(key: Key) -> str:
    return (pod_of(key) or key).namespace


def in_use_elsewhere(nodes: Informer[Node], own: str) -> Iterator[tuple[Address, str, int]]:
    """The published ports that the other nodes leave to programs of their hosts."""
    for node in (node for node in nodes.all() if node.name != own):
        for protocol, port in ports_in_use.ports_of(node.metadata.annotations):
            yield from ((address, protocol, port) for text in node.serving_ips if (address := parse_any(text)))


async def follow_programs(
    gates: Mapping[Gate, Callable[[], None]], nodes: Informer[Node], name: str, client: Client
) -> None:
    """Keep the gates and the Node's annotation up to date until cancelled. Each gate comes with what has it written."""
    while True:
        await asyncio.sleep(PROGRAMS_INTERVAL)
        for gate, write in gates.items():
            if await gate.find_programs():
                write()
        text = ports_in_use.encode({(protocol, port) for gate in gates for _, protocol, port in gate.in_use})
        node = nodes.get(Key("", name))
        if node is not None and node.metadata.annotations.get(ports_in_use.ANNOTATION, "") != text:
            try:
                await client.patch(
                    resources.NODES, name, {"metadata": {"annotations": {ports_in_use.ANNOTATION: text or None}}}
                )
            except StatusError as error:
                log.warning("the ports that programs of this host have cannot be published: %s", error)
