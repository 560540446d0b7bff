"""How soon a ReplicaSet's status tells of pods that become ready."""

from __future__ import annotations

import asyncio

from kybern.api.resources import DEPLOYMENTS, PODS, REPLICA_SETS
from kybern.clock import run_virtual
from tests.unit.master.cluster import NAMESPACE, World, deployment, ready_condition


def reported(replicas: int, changes: list[tuple[int, bool]]) -> list[int]:
    """The count of ready pods 50 ms after each change of a pod's readiness, and a second after the last."""

    async def scenario() -> list[int]:
        world, counts = World(), []
        async with world.leading():
            await world.client.create(DEPLOYMENTS, deployment(replicas=replicas), NAMESPACE)
            await asyncio.sleep(30)
            names = [pod["metadata"]["name"] for pod in world.pods()]
            for index, ready in changes:
                condition = ready_condition(world.clock.now()) | {"status": str(ready)}
                patch = {"status": {"phase": "Running", "conditions": [condition]}}
                await world.client.patch(PODS, names[index], patch, NAMESPACE, subresource="status")
                await asyncio.sleep(0.05)
                counts.append(world.sets()["v1"]["status"].get("readyReplicas", 0))
            await asyncio.sleep(1)
            return [*counts, world.sets()["v1"]["status"]["readyReplicas"]]

    return run_virtual(scenario())


def test_each_of_a_few_pods_is_reported_at_once() -> None:
    assert reported(5, [(index, True) for index in range(5)]) == [1, 2, 3, 4, 5, 5]


def test_many_pods_share_a_write_until_few_are_left() -> None:
    assert reported(20, [(index, True) for index in range(20)]) == [*[1] * 14, 15, 16, 17, 18, 19, 20, 20]


def test_progress_that_stops_is_reported_within_a_second() -> None:
    assert reported(20, [(0, True), (1, True), (2, True)]) == [1, 1, 1, 3]


def test_a_loss_is_reported_at_once() -> None:
    assert reported(20, [(0, True), (0, False), (1, True)]) == [1, 0, 0, 1]


def test_a_resize_is_reported_once_with_the_new_count() -> None:
    async def scenario() -> list[int]:
        world = World()
        async with world.leading():
            await world.client.create(DEPLOYMENTS, deployment(replicas=2), NAMESPACE)
            for replicas in (4, 1):
                await asyncio.sleep(30)
                name = world.client.all(DEPLOYMENTS)[0]["metadata"]["name"]
                await world.client.patch(DEPLOYMENTS, name, {"spec": {"replicas": replicas}}, NAMESPACE)
            await asyncio.sleep(30)
        writes = [c for c in world.client.calls if (c.resource, c.subresource) == (REPLICA_SETS, "status")]
        return [write.body["status"]["replicas"] for write in writes]

    assert run_virtual(scenario()) == [2, 4, 1]
