"""Which pods are removed without their node's word, and when."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.resources import NODES, PODS
from kybern.api.types import ObjectMeta, Pod
from kybern.clock import run_virtual
from kybern.document import Document
from kybern.key import Key
from master.controllers.workloads.pod_gc import PodGarbageCollector, surplus, time_left
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.stale_caches import frozen

NOW = datetime(2030, 1, 1, tzinfo=UTC)
POD = Key(NAMESPACE, "p")
OUT_OF_SERVICE = "node.kubernetes.io/out-of-service"


def aged(seconds: int, *, deleting: bool = False) -> Pod:
    created = NOW - timedelta(seconds=seconds)
    return Pod(metadata=ObjectMeta(creation_timestamp=created, deletion_timestamp=NOW if deleting else None))


def put_pod(world: World, node: str = "n1", phase: str = "Running", **metadata: object) -> None:
    document = {"metadata": {"name": "p", "namespace": NAMESPACE, **metadata}, "spec": {"nodeName": node}}
    world.client.put(PODS, {**document, "status": {"phase": phase}})


def status(world: World) -> Document:
    return dict(world.client.all(PODS)[0]["status"])


def test_only_the_oldest_pods_beyond_the_limit_are_surplus() -> None:
    pods = [aged(1), aged(3), aged(2)]
    assert [list(surplus(pods, limit)) for limit in (4, 3, 2, 1)] == [[], [], [aged(3)], [aged(3), aged(2)]]


@pytest.mark.parametrize(
    ("pod", "missing", "left"),
    [
        (aged(100), 3, 5),
        (aged(5), 3, 5),
        # Created for a node that was missing already: it stays for 40 s, unless it is deleted or its clock is wrong.
        (aged(1), 3, 39),
        (aged(-10), 3, 50),
        (aged(1, deleting=True), 3, 5),
        (aged(-1000), 3, 5),
    ],
)
def test_time_until_the_pod_of_a_missing_node_is_removed(pod: Pod, missing: int, left: int) -> None:
    assert time_left(pod, missing, 8, NOW) == left


@pytest.mark.parametrize(
    ("node", "ready", "taint", "deleting", "removed"),
    [
        ("n1", "False", OUT_OF_SERVICE, True, True),
        ("n1", "False", OUT_OF_SERVICE, False, False),
        ("n1", "True", OUT_OF_SERVICE, True, False),
        ("n1", "Unknown", "node.kubernetes.io/unreachable", True, False),
        ("", "True", "a", True, True),
        ("", "True", "a", False, False),
    ],
)
def test_pod_gc_removes_a_deleted_pod_only_if_it_cannot_run(
    node: str, ready: str, taint: str, deleting: bool, removed: bool
) -> None:
    async def scenario() -> None:
        world = World()
        spec, conditions = {"taints": [{"key": taint, "effect": "NoExecute"}]}, [{"type": "Ready", "status": ready}]
        world.client.put(NODES, {"metadata": {"name": "n1"}, "spec": spec, "status": {"conditions": conditions}})
        put_pod(world, node, deletionTimestamp="2026-01-01T00:00:00Z" if deleting else None)
        async with frozen(world, PodGarbageCollector) as collector:
            await collector.reconcile(POD)
        assert (not world.client.all(PODS)) is removed

    run_virtual(scenario())


def test_pod_gc_waits_for_the_grace_period_and_for_a_live_read_of_the_node() -> None:
    async def scenario() -> None:
        world = World()
        put_pod(world, creationTimestamp="2000-01-01T00:00:00Z", finalizers=["example.com/a"])
        async with frozen(world, PodGarbageCollector) as collector:
            assert await collector.reconcile(POD) == world.cluster.node_grace_period
            await asyncio.sleep(world.cluster.node_grace_period - 0.5)
            assert await collector.reconcile(POD) == pytest.approx(0.5)
            await asyncio.sleep(1)
            world.client.fail_next("get", errors.unavailable("no leader"))
            with pytest.raises(StatusError, match="no leader"):
                await collector.reconcile(POD)
            world.add_node("n1")
            assert await collector.reconcile(POD)
            assert not world.client.calls
            await world.client.delete(NODES, "n1")
            await collector.reconcile(POD)
        (condition,) = status(world)["conditions"]
        assert status(world)["phase"] == "Failed"
        assert (condition["type"], condition["reason"]) == ("DisruptionTarget", "DeletionByPodGC")

    run_virtual(scenario())


@pytest.mark.parametrize("phase", ["Running", "Succeeded"])
def test_pod_gc_spares_a_new_pod_of_the_same_name(phase: str) -> None:
    async def scenario() -> None:
        world = World()
        put_pod(world, "", phase, deletionTimestamp="2026-01-01T00:00:00Z")
        async with frozen(world, PodGarbageCollector) as collector:
            await world.client.delete(PODS, "p", NAMESPACE)
            await collector.reconcile(POD)
            put_pod(world)
            with pytest.raises(StatusError):
                await collector.reconcile(POD)
        assert status(world) == {"phase": "Running"}

    run_virtual(scenario())


def test_a_node_that_goes_missing_again_gets_a_new_grace_period() -> None:
    async def scenario() -> None:
        world = World()
        put_pod(world, creationTimestamp="2000-01-01T00:00:00Z")
        async with frozen(world, PodGarbageCollector) as collector:
            await collector.reconcile(POD)
            informers = asyncio.create_task(collector.context.informers.run())
            world.add_node("n1")
            await asyncio.sleep(60)
            await collector.reconcile(POD)
            await world.client.delete(NODES, "n1")
            await asyncio.sleep(1)
            assert await collector.reconcile(POD) == world.cluster.node_grace_period
            informers.cancel()
            await asyncio.gather(informers, return_exceptions=True)
        assert status(world) == {"phase": "Running"}

    run_virtual(scenario())
