"""Many pods that start together cost few writes."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from kybern.api import resources
from kybern.client.events import WARNING, EventRecorder
from node.runtime.fake.runtime import FakeRuntime
from tests.unit.node.agent.bench import Bench, container, scenario
from tests.unit.node.agent.facts import pod


def test_statuses_go_out_in_batches_and_the_last_one_is_not_delayed(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.runtime = FakeRuntime(node.clock, 0.17)
        names = [f"p{number}" for number in range(20)]
        for name in names:
            node.pod(name)
        node.start()
        counts = [0]
        while len(await node.containers()) < len(names):
            await asyncio.sleep(0.05)
            counts.append(sum(node.status(name).get("phase") == "Running" for name in names))
        assert 2 < len(set(counts)) < len(names) / 2
        await node.until(lambda: all(node.status(name).get("phase") == "Running" for name in names), 0.1)

    scenario(tmp_path, steps, parallel_starts=1)


def test_a_slow_stop_writes_no_status_that_only_acknowledges_the_deletion(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.pod("p", containers=[container(command=["sh", "-c", "trap; serve"])], terminationGracePeriodSeconds=10)
        node.start()
        await node.running("p")
        before = node.status("p")
        await node.client.delete(resources.PODS, "p", "default", grace_seconds=10)
        # The API server counts a deletion as a new generation, which the fake does only for a new spec.
        await node.client.patch(resources.PODS, "p", {"spec": {"tolerations": [{"operator": "Exists"}]}}, "default")
        await asyncio.sleep(5)
        assert node.status("p") == before
        await node.until(lambda: not node.exists("p"), 6)

    scenario(tmp_path, steps)


def test_a_terminating_pod_that_fails_its_readiness_probe_is_reported_at_once(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        probe = {"exec": {"command": ["true"]}, "periodSeconds": 1, "failureThreshold": 1}
        node.pod("p", containers=[container(command=["sh", "-c", "trap; serve"], readinessProbe=probe)])
        node.start()
        await node.until(lambda: node.condition("p", "Ready").get("status") == "True")
        await node.client.delete(resources.PODS, "p", "default", grace_seconds=60)
        await asyncio.sleep(2)
        node.prober.bad.add("main")
        await node.until(lambda: node.condition("p", "Ready")["status"] == "False", 4)

    scenario(tmp_path, steps)


def test_a_container_s_end_is_reported_while_another_of_a_terminating_pod_still_stops(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.pod("p", containers=[container(), container("slow", ["sh", "-c", "trap; serve"])])
        node.start()
        await node.until(lambda: node.condition("p", "Ready").get("status") == "True")
        await node.client.delete(resources.PODS, "p", "default", grace_seconds=60)
        await node.until(lambda: "terminated" in node.entry("p")["state"], 4)
        assert node.condition("p", "Ready")["status"] == "False"

    scenario(tmp_path, steps)


def test_a_hung_start_does_not_hide_the_end_of_a_terminating_pod_s_other_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def steps(node: Bench) -> None:
        start = node.runtime.start_container

        async def hang_for_second(container_id: str) -> None:
            if any(c.id == container_id and c.name == "second" for c in await node.runtime.containers()):
                await asyncio.sleep(100)
            await start(container_id)

        monkeypatch.setattr(node.runtime, "start_container", hang_for_second)
        node.pod("p", containers=[container(), container("second")])
        node.start()
        await node.until(lambda: "running" in node.entry("p").get("state", {}))
        await asyncio.sleep(15)
        await node.client.delete(resources.PODS, "p", "default", grace_seconds=60)
        await node.until(lambda: "terminated" in node.entry("p")["state"], 4)

    scenario(tmp_path, steps)


def test_a_flood_of_normal_events_is_cut_off_without_hiding_others(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        events = EventRecorder(node.client, "test", node.clock)
        sending = asyncio.create_task(events.run())
        for number in range(40):
            events.record(pod(), "Made", str(number))
            events.record(pod(), "Failed", str(number), type=WARNING)
        events.record(pod(), "Other", "")
        await asyncio.sleep(11)
        events.record(pod(), "Made", "later")
        await asyncio.sleep(1)
        sending.cancel()
        await asyncio.wait({sending})
        assert [node.reasons("p").count(reason) for reason in ("Made", "Failed", "Other")] == [26, 40, 1]

    scenario(tmp_path, steps)
