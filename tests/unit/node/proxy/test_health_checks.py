"""What port 10256 answers."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime
from typing import Any

import msgspec
import pytest

from kybern.api.types import Node
from kybern.clock import LoopClock, run_virtual
from kybern.tasks import stop
from node.network.linux.commands import RoutingError
from node.network.rule_sync import RuleSyncLoop
from node.proxy.health_checks import MAX_DELAY, node_answer


@pytest.mark.parametrize(
    ("delay", "node", "statuses"),
    [
        (59, {}, [200, 200, 404]),
        (60, {}, [503, 503, 404]),
        (0, {"spec": {"unschedulable": True}}, [200, 200, 404]),
        (0, {"spec": {"taints": [{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]}}, [503, 200, 404]),
        (0, {"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}, [503, 200, 404]),
        (0, None, [503, 200, 404]),
    ],
)
def test_healthz_and_livez_follow_kube_proxy(delay: float, node: dict[str, Any] | None, statuses: list[int]) -> None:
    own, now = msgspec.convert(node, Node | None), datetime(2026, 1, 1, tzinfo=UTC)
    answers = [node_answer(path, {"IPv4": 0, "IPv6": delay}, own, now) for path in ("/healthz", "/livez", "/")]
    assert [answer.status for answer in answers] == statuses


def test_rules_are_behind_from_the_oldest_change_that_is_not_written() -> None:
    refuses = False

    async def write(_full: bool) -> None:
        if refuses:
            raise RoutingError("refused")

    async def main() -> None:
        nonlocal refuses
        loop = RuleSyncLoop("rules", LoopClock())
        writing = asyncio.create_task(loop.keep_written(write, 1000, 1))
        await asyncio.sleep(500)
        assert loop.delay() == 0
        refuses = True
        for _ in range(7):
            loop.changed()
            await asyncio.sleep(10)
        assert loop.delay() > MAX_DELAY
        refuses = False
        await asyncio.sleep(60)
        assert loop.delay() == 0
        await stop(writing)

    run_virtual(main())
