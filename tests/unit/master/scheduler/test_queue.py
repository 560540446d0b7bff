"""Who is next, and when a refused pod is tried again."""

from __future__ import annotations

import asyncio

from kybern.clock import LoopClock, run_virtual
from master.scheduler.plugins.base import Change, What
from master.scheduler.queue import FLUSH_INTERVAL, SchedulingQueue
from tests.unit.master.scheduler.objects import info


def test_priority_comes_first_and_then_age() -> None:
    async def main() -> None:
        queue = SchedulingQueue(LoopClock())
        for name, priority in (("a", 0), ("b", 10), ("c", 0), ("d", 10)):
            queue.add(info(name, priority=priority))
        assert [(await queue.pop()).key.name for _ in range(4)] == ["b", "d", "a", "c"]

    run_virtual(main())


def test_unschedulable_pod_waits_for_a_cluster_event_and_backoff() -> None:
    async def main() -> None:
        clock = LoopClock()
        queue = SchedulingQueue(clock)
        queue.add(info("a"))
        waits = []
        for _ in range(6):
            queue.refuse((await queue.pop()).uid)
            began = clock.monotonic()
            queue.changed(Change(What.NODE))
            await queue.pop()
            waits.append(round(clock.monotonic() - began))
            queue.add(info("a"))
        assert waits == [1, 2, 4, 8, 10, 10]

    run_virtual(main())


def test_unschedulable_pods_are_flushed() -> None:
    async def main() -> None:
        clock = LoopClock()
        queue = SchedulingQueue(clock)
        queue.add(info("a"))
        queue.refuse((await queue.pop()).uid)
        assert queue.take() is None
        began = clock.monotonic()
        await queue.pop()
        assert clock.monotonic() - began == FLUSH_INTERVAL

    run_virtual(main())


def test_a_change_during_the_decision_counts() -> None:
    async def main() -> None:
        clock = LoopClock()
        queue = SchedulingQueue(clock)
        queue.add(info("a"))
        pod = await queue.pop()
        queue.changed(Change(What.NODE))
        queue.refuse(pod.uid)
        await queue.pop()
        assert clock.monotonic() == 1.0

    run_virtual(main())


def test_queue_drops_removed_pods_and_returns_updated_ones() -> None:
    async def main() -> None:
        queue = SchedulingQueue(LoopClock())
        queue.add(info("a"))
        queue.add(info("b"))
        queue.remove("uid-a")
        queue.add(info("b", labels={"x": "y"}))
        assert (await queue.pop()).labels == {"x": "y"}
        assert queue.take() is None
        queue.refuse("uid-b")
        queue.remove("uid-b")
        queue.changed(Change(What.NODE))
        await asyncio.sleep(100)
        assert queue.take() is None

    run_virtual(main())


def test_a_pod_that_could_not_be_bound_is_tried_again_by_itself() -> None:
    async def main() -> None:
        clock = LoopClock()
        queue = SchedulingQueue(clock)
        queue.add(info("a"))
        queue.retry((await queue.pop()).uid)
        await queue.pop()
        assert clock.monotonic() == 1.0

    run_virtual(main())
