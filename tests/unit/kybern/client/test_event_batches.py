"""Events that have waited go out together."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from typing_extensions import override

from kybern.api import errors, resources
from kybern.api.resources import Resource
from kybern.api.types import Object
from kybern.api.types.base import ObjectMeta
from kybern.client.events import EventRecorder
from kybern.client.fake import FakeClient
from kybern.clock import LoopClock, run_virtual
from tests.background import background

_STEPS = ["Pulled", "Created", "Started"]


class Overlaps(FakeClient):
    """Notes the most writes in flight. A pod's first event takes longest, so the others could overtake it."""

    in_flight = 0
    most = 0

    @override
    async def create(self, resource: Resource, document: Mapping[str, Any], namespace: str = "", **more: Any) -> bytes:
        self.in_flight += 1
        self.most = max(self.most, self.in_flight)
        await asyncio.sleep(0.02 if document["reason"] == _STEPS[0] else 0.01)
        self.in_flight -= 1
        return await super().create(resource, document, namespace, **more)


def start_pods(recorder: EventRecorder, count: int) -> None:
    for number in range(count):
        for reason in _STEPS:
            recorder.record(Object(metadata=ObjectMeta(name=f"p{number}", namespace="a", uid=str(number))), reason, "")


async def send(recorder: EventRecorder) -> None:
    async with background(recorder.run()):
        await asyncio.sleep(100)


def test_waiting_events_go_out_together_and_keep_their_order_for_each_object() -> None:
    async def main() -> None:
        client = Overlaps()
        recorder = EventRecorder(client, "probe", LoopClock(), batch=12)
        start_pods(recorder, 10)
        await send(recorder)
        assert client.most == 4
        events = sorted(client.all(resources.EVENTS), key=lambda event: int(event["metadata"]["resourceVersion"]))
        for number in range(10):
            assert [e["reason"] for e in events if e["involvedObject"]["name"] == f"p{number}"] == _STEPS

    run_virtual(main())


def test_a_busy_component_sends_no_batch_of_events() -> None:
    async def main() -> None:
        client = Overlaps()
        recorder = EventRecorder(client, "probe", LoopClock(), batch=12, busy=lambda: True)
        start_pods(recorder, 10)
        await send(recorder)
        assert (client.most, len(client.all(resources.EVENTS))) == (1, 30)

    run_virtual(main())


def test_events_go_one_by_one_while_the_api_is_unavailable() -> None:
    async def main() -> None:
        client = Overlaps()
        client.fail_next("create", errors.unavailable("no master"), times=24)
        recorder = EventRecorder(client, "probe", LoopClock(), batch=12)
        start_pods(recorder, 4)
        await send(recorder)
        client.most = 0
        start_pods(recorder, 4)
        await send(recorder)
        assert client.most == 1
        start_pods(recorder, 10)
        await send(recorder)
        assert client.most == 4

    run_virtual(main())
