"""Keeps the packet filter as Services, endpoints and pods' host ports want it. Reads informers, writes to a backend."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address

from kybern import reasons
from kybern.api.records.nodes.machines import API_SERVICE
from kybern.api.types.network import Endpoint
from kybern.api.wellknown import LABEL_ZONE
from kybern.clock import Clock
from kybern.config.rules.dualstack import Ipv6Ranges
from kybern.key import Key
from kybern.problems import problems
from kybern.struct import replace
from node.findings import on_node, warning
from node.network.informers import NetworkInformers
from node.network.ipam import parse_address
from node.network.linux.commands import offload
from node.network.local_pods import LocalPods
from node.network.problems import ObjectProblems
from node.network.rule_sync import Quarantine, RuleSyncLoop
from node.proxy.conntrack import Conntrack, ExpectedFlows, has_lasting_flows
from node.proxy.host_ports import has_host_ports, owner_of, pod_of
from node.proxy.interface import RoutingBackend, RoutingError
from node.proxy.model import PortRoute, entries_of
from node.proxy.planner import Input, Plan, Planner, ServiceInput, size_of
from node.proxy.propagation import PropagationTracker
from node.proxy.reserved import Reserved

log = logging.getLogger(__name__)

# How often everything is compared with the packet filter; but not more than this part of the time is spent on it.
RESYNC_INTERVAL = 60.0
RESYNC_DUTY_CYCLE = 0.02


class Proxier:
    """Keeps the packet filter's rules for Services and host ports up to date. Run it in a task.

    `ready` is set once the rules are in force for the first time.
    """

    def __init__(
        self,
        node: str,
        informers: NetworkInformers,
        backend: RoutingBackend,
        flows: Conntrack,
        clock: Clock,
        pods: LocalPods | None = None,
        ipv6: Ipv6Ranges | None = None,
        *,
        reserved: Callable[[], Reserved] = Reserved,
        problems: ObjectProblems | None = None,
    ) -> None:
        """With `ipv6` it routes IPv6 instead of IPv4. Without `pods` there are no host ports.

        `reserved` is asked again when nodes or masters change, and after `hosts_changed`.
        """
        self.family = "IPv4" if ipv6 is None else "IPv6"
        self.ready = asyncio.Event()
        self.loop = RuleSyncLoop(f"the {self.family} rules of Services", clock)
        self.following = PropagationTracker(informers, clock)
        self._node = node
        self._zone = ""
        self._informers = informers
        self._pods = pods or LocalPods()
        self._backend = backend
        self._flows = flows
        self._read_reserved = reserved
        self._reserved = Reserved()
        self._problems = problems or ObjectProblems()
        self._planner = Planner(node, ipv6)
        self._quarantine = Quarantine(clock)
        self._changed: set[Key] = set()
        self._with_host_ports: set[Key] = set()
        self._hosts_changed = True
        self._tunnelled: frozenset[IPv4Address] = frozenset()
        self._api_address: IPv4Address | None = None
        # The routes of every Service, and of every pod with host ports, as they were last handed to the backend.
        self._routes: dict[Key, tuple[PortRoute, ...]] = {}
        # Those that the packet filter has not accepted yet.
        self._unwritten: set[Key] = set()
        # Routes that were changed, and whose lasting flows were not cleared yet.
        self._uncleared: dict[Key, set[PortRoute]] = {}
        informers.on_service_change(self._on_change)
        self._pods.on_change(self._on_pod)
        informers.nodes.on_change(lambda old, new: self.hosts_changed())

    async def run(self) -> None:
        """Write rules until cancelled. Leaves them in force."""
        await self._informers.synced()
        await self._pods.synced()
        await self.loop.keep_written(self._write, RESYNC_INTERVAL, RESYNC_DUTY_CYCLE)

    def hosts_changed(self) -> None:
        """The addresses or ports of a node or a master may be different."""
        self._hosts_changed = True
        self.loop.changed()

    def programs_changed(self) -> None:
        """A program of the host has taken a published port or given it up. Its UDP clients would stay untranslated."""
        for key, routes in self._routes.items():
            self._note_flows(key, (), tuple(route for route in routes if route.has_external))
        self.loop.changed()

    def set_tunnelled(self, nodes: frozenset[IPv4Address]) -> None:
        """Say which nodes' pods are behind a tunnel.

        Such a node itself is not: pods talk to it under their own node's address, which every router knows.
        """
        if nodes != self._tunnelled:
            self._tunnelled = nodes
            self.hosts_changed()

    def set_api_address(self, address: IPv4Address | None) -> None:
        """Lead the API's Service to this address instead of the masters' own; None for theirs."""
        self._api_address = address
        self._on_change(API_SERVICE)

    async def in_force(self) -> None:
        """Wait until the rules reflect the informers' current state."""
        await self.loop.synced()

    async def enforced(self, pod: Key) -> None:
        """A pod without host ports waits for nothing."""
        if pod in self._with_host_ports:
            await self.in_force()

    async def _write(self, full: bool) -> None:
        self.following.begin()
        await self._update()
        try:
            await self._sync(full=full)
        except RoutingError:
            refused = await self._quarantine.find(self._unwritten & self._routes.keys(), self._check)
            if not refused:
                raise
            self._changed.update(refused)
            await self._update()
            await self._sync(full=full)
        self._unwritten.clear()
        self.following.end()
        await self._clear_flows()
        if full:
            self._first_time()
            for key in (*self._quarantine.release_expired(), *self._planner.starved):
                self._on_change(key)

    async def _sync(self, *, full: bool) -> None:
        if not full:
            await self._backend.sync()
            return
        if self.ready.is_set():
            # It fails when the rules were flushed; the comparison then writes these changes too.
            with suppress(RoutingError):
                await self._backend.sync()
        repaired = await self._backend.resync()
        if repaired and self.ready.is_set():
            log.warning("service routing had been changed by somebody else: repaired %d places", repaired)
            # Flows that began without the rules were not translated, and would never be.
            for key, routes in self._routes.items():
                self._note_flows(key, (), routes)

    async def _check(self, keys: Sequence[Key]) -> None:
        await self._backend.check({key: self._routes[key] for key in keys})

    async def _update(self) -> None:
        """Pass the changes to the backend. Changes that arrive meanwhile are handled in the next round."""
        if self._hosts_changed:
            self._hosts_changed = False
            self._backend.set_nodes(self._node_addresses())
            before, self._reserved = self._reserved, self._read_reserved()
            if self._reserved != before:
                self._changed |= self._planner.exposed
            own = self._informers.nodes.get(Key("", self._node))
            if own is not None and (zone := own.metadata.labels.get(LABEL_ZONE, "")) != self._zone:
                self._zone = zone
                self._changed.update(self._routes)
        changed, self._changed = self._changed, set()
        inputs = {key: self._input(key) for key in changed}
        size = sum(size_of(source) + len(self._routes.get(key, ())) for key, source in inputs.items())
        plans = await offload(size, self._planner.update, inputs, self._reserved)
        desired = {key: () if self._quarantine.reason(key) else plan.routes for key, plan in plans.items()}
        size = sum(entries_of((*routes, *self._routes.get(key, ()))) for key, routes in desired.items())
        failed = await offload(size, self._set_routes, desired)
        for key, plan in plans.items():
            self._report(key, plan, failed=key in failed)

    def _input(self, key: Key) -> Input | None:
        pod = pod_of(key)
        if pod is not None:
            return self._pods.get(pod)
        service = self._informers.services.get(key)
        slices = tuple(self._informers.slices_of(key))
        if key == API_SERVICE and self._api_address is not None:
            endpoints = (Endpoint(addresses=(str(self._api_address),)),)
            slices = tuple(replace(entry, endpoints=endpoints) for entry in slices[:1])
        return None if service is None else ServiceInput(service, slices, self._zone)

    def _set_routes(self, desired: Mapping[Key, tuple[PortRoute, ...]]) -> set[Key]:
        """Returns the Services that keep their old routes."""
        failed = set()
        for key, routes in desired.items():
            old = self._routes.get(key, ())
            if routes == old:
                continue
            try:
                self._backend.set_service(key, routes)
            except Exception:
                # One Service that this code cannot compile must not keep the others from their changes.
                log.exception("service %s cannot be routed", key)
                failed.add(key)
                continue
            self._note_flows(key, old, routes)
            self._unwritten.add(key)
            if routes:
                self._routes[key] = routes
            else:
                del self._routes[key]
        return failed

    def _report(self, key: Key, plan: Plan, *, failed: bool) -> None:
        if plan.about is None:
            pod = pod_of(key)
            self._problems.forget("Service" if pod is None else "Pod", pod or key)
            return
        refused = "its rules cannot be made; the node's log says why" if failed else self._quarantine.reason(key)
        problem = f"it is not served: {refused}" if refused else plan.problem
        self._problems.report(self.family, plan.about, problem, of_node=bool(refused))

    def _node_addresses(self) -> set[IPv4Address]:
        """Of the nodes that know the way back to this node's pods by the link that they are asked on."""
        addresses = (parse_address(node.internal_ip) for node in self._informers.nodes.all())
        return {address for address in addresses if address is not None} - self._tunnelled

    def _note_flows(self, key: Key, old: tuple[PortRoute, ...], new: tuple[PortRoute, ...]) -> None:
        changed = {route for route in (*old, *new) if has_lasting_flows(route)}
        if changed:
            self._uncleared.setdefault(key, set()).update(changed)

    async def _clear_flows(self) -> None:
        """Call this after writing the rules, or a packet in between would recreate the old flow."""
        if not self._uncleared:
            return
        expected = await offload(sum(map(entries_of, self._uncleared.values())), self._expected_flows)
        try:
            await self._flows.clear_stale(expected)
        except OSError as error:
            # Tried again with the next change or full comparison.
            log.warning("flows to endpoints that are gone cannot be cleared: %s", error)
            cause = f"Clients of UDP Services and of the API may stay with endpoints that are gone: {error}."
            step = on_node("load the kernel's module for that", "sudo modprobe nf_conntrack_netlink")
            problems().report(warning(reasons.UDP_FLOWS_STALE, cause, step), after=RESYNC_INTERVAL + 10)
            return
        self._uncleared.clear()
        problems().resolve(reasons.UDP_FLOWS_STALE)

    def _expected_flows(self) -> ExpectedFlows:
        expected = ExpectedFlows()
        for key, changed in self._uncleared.items():
            for route in changed:
                expected.add(route, gone=True)
            for route in self._routes.get(key, ()):
                expected.add(route)
        return expected

    def _first_time(self) -> None:
        if not self.ready.is_set():
            log.info("service routing is in force: %d services", len(self._routes))
            self.ready.set()

    def _on_change(self, key: Key) -> None:
        self._changed.add(key)
        self._quarantine.release(key)
        self._hosts_changed |= key == API_SERVICE
        self.loop.changed()

    def _on_pod(self, pod: Key) -> None:
        placed = self._pods.get(pod)
        if placed is not None and has_host_ports(placed.pod):
            self._with_host_ports.add(pod)
        elif pod in self._with_host_ports:
            self._with_host_ports.remove(pod)
        else:
            return
        self._on_change(owner_of(pod))
