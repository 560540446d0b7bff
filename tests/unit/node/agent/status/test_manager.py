"""The API ends up with the newest status, however the writes before it ended."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from kybern.api import errors, resources
from kybern.api.types import Pod
from kybern.client.fake import FakeClient
from kybern.clock import LoopClock, run_virtual
from node.agent.status.manager import StatusManager
from tests.unit.node.agent.bench import pod

FIRST = {"phase": "Running", "conditions": [], "containerStatuses": [{"name": "main", "ready": False}]}
SECOND = {**FIRST, "containerStatuses": [{"name": "main", "ready": True}], "message": "only for a moment"}


class SlowAnswers(FakeClient):
    """Applies a patch at once, and answers a second later."""

    lose_next = False

    async def patch(self, *args: Any, **kwargs: Any) -> bytes:
        answer = await super().patch(*args, **kwargs)
        await asyncio.sleep(1)
        if self.lose_next:
            self.lose_next = False
            raise errors.unavailable("the connection was lost")
        return answer


@pytest.mark.parametrize("lost", [False, True], ids=["late-answer", "lost-answer"])
def test_a_status_that_changes_back_during_a_write_is_written_again(lost: bool) -> None:
    async def main() -> None:
        client = SlowAnswers(LoopClock())
        stored = msgspec.convert(client.put(resources.PODS, pod("p")), Pod)
        manager = StatusManager(client)
        sending = asyncio.create_task(manager.run())
        manager.set(stored, FIRST)
        await asyncio.sleep(2)
        client.lose_next = lost
        manager.set(stored, SECOND)
        await asyncio.sleep(0.5)
        manager.set(stored, FIRST)
        await asyncio.sleep(60)
        sending.cancel()
        await asyncio.wait({sending})
        assert client.all(resources.PODS)[0]["status"] == FIRST
        assert sum(call.verb == "patch" for call in client.calls) <= 4

    run_virtual(main())
