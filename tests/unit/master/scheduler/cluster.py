"""A scheduler with the API in memory."""

from __future__ import annotations

import contextlib
import random
from collections.abc import AsyncIterator
from typing import Any

from kybern.api import resources
from kybern.client.controller import ControllerContext
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import LoopClock
from kybern.config.models import SchedulerConfig
from master.scheduler.scheduler import Scheduler
from tests.background import background
from tests.unit.master.scheduler.objects import NAMESPACE, node_document, pod_document


class Cluster:
    def __init__(self, settings: SchedulerConfig | None = None) -> None:
        self.clock = LoopClock()
        self.client = FakeClient(self.clock)
        context = ControllerContext(self.client, Informers(self.client), clock=self.clock, rng=random.Random(1))
        self.informers = context.informers
        self.scheduler = Scheduler(context, settings)

    def node(self, name: str, **more: Any) -> None:
        self.client.put(resources.NODES, node_document(name, **more))

    async def pod(self, name: str, **more: Any) -> None:
        await self.client.create(resources.PODS, pod_document(name, **more), NAMESPACE)

    def where(self, name: str) -> str:
        stored_pod = self.client.read(resources.PODS, name, NAMESPACE)
        assert stored_pod is not None
        return str(stored_pod["spec"].get("nodeName", ""))

    def condition(self, name: str) -> dict[str, Any]:
        stored_pod = self.client.read(resources.PODS, name, NAMESPACE)
        assert stored_pod is not None
        (condition,) = stored_pod["status"]["conditions"]
        assert isinstance(condition, dict)
        return condition

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        with contextlib.closing(self.scheduler):
            async with background(self.informers.run(), self.scheduler.run()):
                yield
