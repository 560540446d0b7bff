"""Keeps the packet filter as Services, endpoints and pods' host ports want it. Reads informers, writes to a backend."""

from __future__ import annotations

import asyncio
import logging
from ipaddress import IPv4Address

from kybern.backoff import Backoff
from kybern.clock import Clock
from kybern.config.families import SecondFamily
from kybern.key import Key
from node.network.addresses import parse_address
from node.network.informers import NetworkInformers
from node.network.local_pods import LocalPods
from node.proxy.conntrack import Expected, Flows
from node.proxy.followed import Following
from node.proxy.host_ports import has_host_ports, host_ports_of, owner_of, pod_of
from node.proxy.interface import RoutingBackend, RoutingError
from node.proxy.model import PortRoute, resolve

log = logging.getLogger(__name__)

# Changes that come together are written together: what a rolling update does within this many seconds is one write.
BATCH = 0.02
# How often everything is compared with the packet filter; but not more than this part of the time is spent on it.
RESYNC_INTERVAL = 60.0
RESYNC_SHARE = 0.02
# Reading the Services of a large cluster must not hold up the rest of the process.
_SLICE = 200


class Proxier:
    """Run it in a task; `ready` is set once the rules are in force for the first time."""

    def __init__(
        self,
        node: str,
        informers: NetworkInformers,
        backend: RoutingBackend,
        flows: Flows,
        clock: Clock,
        pods: LocalPods | None = None,
        second: SecondFamily | None = None,
    ) -> None:
        """With `second` it routes IPv6 instead of IPv4. Without `pods` there are no host ports."""
        self._second = second
        self._family = "IPv4" if second is None else "IPv6"
        self.ready = asyncio.Event()
        self._node = node
        self._informers = informers
        self._pods = pods or LocalPods()
        self._backend = backend
        self._flows = flows
        self.following = Following(informers, clock)
        self._clock = clock
        self._changed: set[Key] = set()
        self._nodes_changed = True
        self._tunnelled: frozenset[IPv4Address] = frozenset()
        self._wake = asyncio.Event()
        # Changes seen, changes in force, and the waiters.
        self._seen = 0
        self._in_force = 0
        self._progress = asyncio.Condition()
        # The routes of every Service, and of every pod with host ports, as they were last handed to the backend.
        self._routes: dict[Key, tuple[PortRoute, ...]] = {}
        # UDP routes that were changed, and whose flows were not cleared yet.
        self._udp: dict[Key, set[PortRoute]] = {}
        informers.on_service_change(self._on_change)
        self._pods.on_change(self._on_pod)
        informers.nodes.on_change(lambda old, new: self._on_node())

    async def run(self) -> None:
        """Write rules until cancelled. Leaves them in force."""
        await self._informers.synced()
        await self._pods.synced()
        backoff = Backoff(base=0.5, cap=30.0)
        due = self._clock.monotonic()
        while True:
            started = self._clock.monotonic()
            full = started >= due
            try:
                await self._write(full=full)
            except RoutingError as error:
                wait = backoff.next()
                log.warning("service routing is not up to date: %s; trying again in %.1f s", error, wait)
                await asyncio.sleep(wait)
                continue
            backoff.reset()
            if full:
                self._first_time()
                ended = self._clock.monotonic()
                due = ended + max(RESYNC_INTERVAL, (ended - started) / RESYNC_SHARE)
            await self._next_change(due)

    def set_tunnelled(self, nodes: frozenset[IPv4Address]) -> None:
        """Say which nodes' pods are behind a tunnel.

        Such a node itself is not: pods talk to it under their own node's address, which every router knows.
        """
        if nodes != self._tunnelled:
            self._tunnelled = nodes
            self._on_node()

    async def in_force(self) -> None:
        """Wait until the rules reflect the informers' current state."""
        seen = self._seen
        async with self._progress:
            await self._progress.wait_for(lambda: self._in_force >= seen)

    async def enforced(self, pod: Key) -> None:
        """A pod without host ports waits for nothing."""
        if self._has_routes(pod):
            await self.in_force()

    async def _write(self, *, full: bool) -> None:
        seen = self._seen
        self.following.begin()
        await self._update()
        if not full or self.ready.is_set():
            await self._backend.sync()
        if full:
            repaired = await self._backend.resync()
            if repaired and self.ready.is_set():
                log.warning("service routing had been changed by somebody else: repaired %d places", repaired)
        self.following.end()
        await self._clear_flows()
        async with self._progress:
            self._in_force = seen
            self._progress.notify_all()

    async def _update(self) -> None:
        """Pass the changes to the backend. Changes that arrive meanwhile are handled in the next round."""
        if self._nodes_changed:
            self._nodes_changed = False
            self._backend.set_nodes(self._node_addresses())
        changed, self._changed = self._changed, set()
        for number, key in enumerate(changed):
            if number % _SLICE == _SLICE - 1:
                await asyncio.sleep(0)
            try:
                self._update_routes(key)
            except Exception:
                # One Service that this code cannot read must not keep the others from their changes.
                log.exception("service %s cannot be routed", key)

    def _resolve(self, key: Key) -> tuple[PortRoute, ...]:
        pod = pod_of(key)
        if pod is not None:
            placed = self._pods.get(pod)
            return () if placed is None else host_ports_of(placed, self._second)
        service = self._informers.services.get(key)
        return () if service is None else resolve(service, self._informers.slices_of(key), self._node, self._family)

    def _update_routes(self, key: Key) -> None:
        routes = self._resolve(key)
        old = self._routes.get(key, ())
        if routes == old:
            return
        self._note_udp(key, old, routes)
        self._backend.set_service(key, routes)
        if routes:
            self._routes[key] = routes
        else:
            del self._routes[key]

    def _node_addresses(self) -> set[IPv4Address]:
        """Of the nodes that know the way back to this node's pods by the link that they are asked on."""
        found = (parse_address(node.internal_ip) for node in self._informers.nodes.all())
        return {address for address in found if address is not None} - self._tunnelled

    def _note_udp(self, key: Key, old: tuple[PortRoute, ...], new: tuple[PortRoute, ...]) -> None:
        changed = {route for route in (*old, *new) if route.protocol == "udp"}
        if changed:
            self._udp.setdefault(key, set()).update(changed)

    async def _clear_flows(self) -> None:
        """Call this after writing the rules, or a packet in between would recreate the old flow."""
        if not self._udp:
            return
        expected = Expected()
        for key, changed in self._udp.items():
            present = self._routes.get(key, ())
            for route in changed:
                expected.add(route, gone=True)
            for route in present:
                expected.add(route)
        try:
            await self._flows.clear_stale(expected)
        except OSError as error:
            # Tried again with the next change or full comparison.
            log.warning("UDP flows to endpoints that are gone cannot be cleared: %s", error)
            return
        self._udp.clear()

    def _first_time(self) -> None:
        if not self.ready.is_set():
            log.info("service routing is in force: %d services", len(self._routes))
            self.ready.set()

    async def _next_change(self, due: float) -> None:
        try:
            async with asyncio.timeout(max(0.0, due - self._clock.monotonic())):
                await self._wake.wait()
        except TimeoutError:
            return
        await asyncio.sleep(BATCH)
        self._wake.clear()

    def _on_change(self, key: Key) -> None:
        self._changed.add(key)
        self._seen += 1
        self._wake.set()

    def _on_pod(self, pod: Key) -> None:
        if self._has_routes(pod):
            self._on_change(owner_of(pod))

    def _has_routes(self, pod: Key) -> bool:
        """Whether it has host ports, or had some."""
        placed = self._pods.get(pod)
        return owner_of(pod) in self._routes or (placed is not None and has_host_ports(placed.pod))

    def _on_node(self) -> None:
        self._nodes_changed = True
        self._seen += 1
        self._wake.set()
