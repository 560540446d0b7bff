"""Answers for addresses of load balancers: one healthy node for each, the same by every node's reckoning.

A node that hears nothing from the API any more gives its addresses up before the others take it for dead: two hosts
with one address are worse than none.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Collection, Iterable, Mapping
from typing import Protocol

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.types import EndpointSlice, Node, Service
from kybern.api.wellknown import LABEL_EXCLUDE_FROM_LOAD_BALANCERS
from kybern.client.interface import Client
from kybern.clock import Clock
from node.network.informers import NetworkInformers
from node.network.ipam import Address, Network, parse_any
from node.network.settings import NetworkSettings

log = logging.getLogger(__name__)


# How often the API is asked for a sign of life, and the neighbours are reminded.
INTERVAL = 5.0
# Changes that come together are looked at together.
BATCH = 0.1
# Part of the time after which a silent node counts as lost.
_API_TIMEOUT_FRACTION = 0.5
_PROBE_TIMEOUT = 2.0


class AddressHolder(Protocol):
    """The part of the pod network that this needs (see `LinuxPodNetwork.hold`)."""

    async def hold(self, addresses: frozenset[Address]) -> frozenset[Address]:
        """Answer for exactly these addresses; returns the new ones."""
        ...


def holders(
    services: Iterable[Service], slices: Mapping[str, Collection[EndpointSlice]], nodes: Iterable[Node]
) -> Mapping[Address, str]:
    """The node that answers for each load balancer's address.

    Each pair of address and node has a weight of its own and the heaviest healthy node wins, so that only the addresses
    of a node that is lost move. With `externalTrafficPolicy: Local` nodes with an endpoint are preferred.

    Args:
        services: all of them.
        slices: their EndpointSlices by `namespace/name`.
        nodes: all nodes.
    """
    healthy = [
        node.name
        for node in nodes
        if node.ready and not node.deleting and LABEL_EXCLUDE_FROM_LOAD_BALANCERS not in node.metadata.labels
    ]
    node_by_address: dict[Address, str] = {}
    for service in services:
        if service.spec.type != "LoadBalancer":
            continue
        candidates = healthy
        if service.spec.external_traffic_policy == "Local":
            endpoints = (e for s in slices.get(str(service.key), ()) for e in s.endpoints)
            with_endpoint = {e.node_name for e in endpoints if e.conditions.ready is not False}
            candidates = [name for name in healthy if name in with_endpoint] or healthy
        for text in (ingress.ip for ingress in service.status.load_balancer.ingress):
            address = parse_any(text)
            if address is not None and candidates:
                node_by_address[address] = max(candidates, key=lambda name: _weight(address, name))
    return node_by_address


def _weight(address: Address, node: str) -> bytes:
    return hashlib.sha256(f"{address} {node}".encode()).digest()


class L2Announcer:
    """Holds the addresses of load balancers that this node is chosen for. Without a pool, `run` has nothing to do."""

    def __init__(
        self,
        settings: NetworkSettings,
        informers: NetworkInformers,
        holder: AddressHolder,
        client: Client,
        clock: Clock,
        grace_period: float,
    ) -> None:
        self._settings = settings
        self._informers = informers
        self._holder = holder
        self._client = client
        self._clock = clock
        self._api_timeout = grace_period * _API_TIMEOUT_FRACTION
        self._wake = asyncio.Event()
        # Whether another machine is the node, and answers for its addresses.
        self.displaced = False
        # Why the addresses cannot be taken; empty when they can.
        self.problem = ""
        informers.on_service_change(lambda key: self._wake.set())
        informers.nodes.on_change(lambda old, new: self._wake.set())

    @property
    def _pool(self) -> tuple[Network, ...]:
        return (*self._settings.balancers, *self._settings.balancers_v6)

    def pool_changed(self) -> None:
        """The settings have another pool."""
        self._wake.set()

    async def run(self) -> None:
        """Claim and release addresses until cancelled; those held at that point stay."""
        while not self._pool:
            self._wake.clear()
            await self._wake.wait()
        await self._informers.synced()
        last_contact = self._clock.monotonic()
        while True:
            self._wake.clear()
            addresses = frozenset() if self.displaced else self._own_addresses()
            silence = self._clock.monotonic() - last_contact
            if not addresses or (silence >= min(INTERVAL, self._api_timeout) / 2 and await self._probe_api()):
                last_contact = self._clock.monotonic()
            if self._clock.monotonic() - last_contact > self._api_timeout:
                log.warning("the API is unreachable; releasing this node's load balancer addresses until it is back")
                addresses = frozenset()
            try:
                acquired = await self._holder.hold(addresses)
            except OSError as error:
                log.warning("addresses of load balancers cannot be taken: %s", error.strerror)
                self.problem = error.strerror or str(error)
            else:
                self.problem = ""
                for address in acquired:
                    log.info("this node answers for the load balancer's address %s", address)
            try:
                async with asyncio.timeout(INTERVAL):
                    await self._wake.wait()
            except TimeoutError:
                continue
            await asyncio.sleep(BATCH)

    def _own_addresses(self) -> frozenset[Address]:
        shared, networks = self._informers, self._pool
        balanced = [s for s in shared.services.all() if s.spec.type == "LoadBalancer"]
        slices = {str(s.key): shared.slices_of(s.key) for s in balanced}
        node_by_address = holders(balanced, slices, shared.nodes.all())
        return frozenset(
            address
            for address, node in node_by_address.items()
            if node == self._settings.node and any(address in network for network in networks)
        )

    async def _probe_api(self) -> bool:
        try:
            async with asyncio.timeout(_PROBE_TIMEOUT):
                await self._client.get(resources.NODES, self._settings.node)
        except (StatusError, TimeoutError):
            return False
        return True
