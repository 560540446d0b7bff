"""The series that dashboards of the scheduler and of the controllers ask for."""

from __future__ import annotations

import asyncio

from kybern.client.metrics import REGISTRY, QueueMetrics
from kybern.client.queue import WorkQueue
from kybern.clock import run_virtual
from tests.unit.master.scheduler.cluster import Cluster


def test_scheduler_metrics_count_attempts_and_pending_pods() -> None:
    def scheduled() -> float:
        labels = {"profile": "default-scheduler", "result": "scheduled"}
        return REGISTRY.get_sample_value("scheduler_schedule_attempts_total", labels) or 0

    async def main() -> None:
        before, cluster = scheduled(), Cluster()
        cluster.node("n1", cpu="1")
        async with cluster.running():
            await cluster.pod("small")
            await cluster.pod("big", requests={"cpu": "2"})
            await asyncio.sleep(30)
            assert scheduled() == before + 1
            for queue, count in (("active", 0), ("backoff", 0), ("unschedulable", 1)):
                assert REGISTRY.get_sample_value("scheduler_pending_pods", {"queue": queue}) == count

    run_virtual(main())


async def test_workqueue_metrics() -> None:
    queue: WorkQueue[str] = WorkQueue(metrics=QueueMetrics("counted"))
    for key in "aab":
        queue.add(key)
    queue.done(await queue.get())
    for name, value in (("adds_total", 2), ("depth", 1), ("work_duration_seconds_count", 1)):
        assert REGISTRY.get_sample_value(f"workqueue_{name}", {"name": "counted"}) == value
