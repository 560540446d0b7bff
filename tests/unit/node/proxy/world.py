"""A proxier with informers on one side and a packet filter in memory on the other."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from kybern.api import resources
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import LoopClock
from kybern.key import Key
from node.network.informers import NetworkInformers
from node.proxy.conntrack import ExpectedFlows
from node.proxy.interface import FakeRouting
from node.proxy.proxier import Proxier
from tests.background import background

WEB = Key("default", "web")


class FakeFlows:
    """Notes what it was told to expect."""

    def __init__(self) -> None:
        self.seen: list[ExpectedFlows] = []
        self.fail = 0

    async def clear_stale(self, expected: ExpectedFlows) -> int:
        if self.fail:
            self.fail -= 1
            raise OSError(1, "not allowed")
        self.seen.append(expected)
        return 0


class World:
    def __init__(self) -> None:
        self.client = FakeClient()
        self.backend = FakeRouting()
        self.flows = FakeFlows()
        shared = Informers(self.client)
        self.informers = shared
        self.proxier = Proxier("n1", NetworkInformers(shared), self.backend, self.flows, LoopClock())

    def put(self, service: dict[str, Any], *slices: dict[str, Any]) -> None:
        for document in slices:
            self.client.put(resources.ENDPOINT_SLICES, document)
        self.client.put(resources.SERVICES, service)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with background(self.informers.run(), self.proxier.run()):
            yield
