"""What the service routing needs of a packet filter, and the fake that tests use in its place."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from typing_extensions import override

from kybern.key import Key
from node.network.ipam import Address
from node.network.linux.commands import RoutingError
from node.proxy.model import PortRoute

__all__ = ["FakeRouting", "RoutingBackend", "RoutingError"]


class RoutingBackend(Protocol):
    """Holds what is wanted (`set_...`, no effect yet) and brings the packet filter there (`sync`, `resync`).

    What it wrote survives this process untouched.
    """

    def set_nodes(self, addresses: Collection[Address]) -> None:
        """The addresses of the nodes that pods talk to under their own address."""
        ...

    def set_service(self, service: Key, routes: Sequence[PortRoute]) -> None:
        """The routes of a Service; none when it is gone."""
        ...

    async def sync(self) -> int:
        """Write what changed since the last time; returns how many chains or maps that were.

        Raises:
            RoutingError: when nothing was written. The next `sync` compares everything.
        """
        ...

    async def check(self, services: Mapping[Key, Sequence[PortRoute]]) -> None:
        """Try the rules of these Services alone, without effect.

        Raises:
            RoutingError: when the packet filter would refuse them.
        """
        ...

    async def resync(self) -> int:
        """Compare everything with what the packet filter has, and repair it; returns how much differed.

        Raises:
            RoutingError: as `sync`.
        """
        ...


class FakeRouting(RoutingBackend):
    """Records its calls; `fail` makes the next calls of `sync` and `resync` fail."""

    def __init__(self) -> None:
        self.nodes: frozenset[Address] = frozenset()
        self.services: dict[Key, tuple[PortRoute, ...]] = {}
        # What the packets would see: a copy of `services` as of the last sync.
        self.active: dict[Key, tuple[PortRoute, ...]] = {}
        self.syncs = 0
        self.resyncs = 0
        self.fail = 0
        # Services whose rules it refuses.
        self.refuses: set[Key] = set()

    @override
    def set_nodes(self, addresses: Collection[Address]) -> None:
        self.nodes = frozenset(addresses)

    @override
    def set_service(self, service: Key, routes: Sequence[PortRoute]) -> None:
        if routes:
            self.services[service] = tuple(routes)
        else:
            self.services.pop(service, None)

    @override
    async def sync(self) -> int:
        self.syncs += 1
        return self._write()

    @override
    async def resync(self) -> int:
        self.resyncs += 1
        return self._write()

    @override
    async def check(self, services: Mapping[Key, Sequence[PortRoute]]) -> None:
        if not self.refuses.isdisjoint(services):
            raise RoutingError("told to refuse")

    def _write(self) -> int:
        if self.fail:
            self.fail -= 1
            raise RoutingError("told to fail")
        if not self.refuses.isdisjoint(self.services):
            raise RoutingError("told to refuse")
        changed = len(self.services.items() ^ self.active.items())
        self.active = dict(self.services)
        return changed
