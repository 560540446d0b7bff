"""Trouble on the masters' side never counts as a lost node, on virtual time."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

import pytest

from kybern.api import errors, resources
from kybern.api.resources import Resource
from kybern.client.interface import WatchEvent
from kybern.clock import run_virtual
from tests.unit.master.cluster import LEASES, World
from tests.unit.master.controllers.lost_nodes import deployed, patient, taints


def uids(world: World) -> set[str]:
    return {p["metadata"]["uid"] for p in world.ready()}


@pytest.mark.parametrize("stopped_for", [5, 80])
def test_graceful_node_shutdown_does_not_disable_the_master_partition_guard(stopped_for: int) -> None:
    async def main() -> None:
        world = World()
        async with world.running(nodes=2):
            await deployed(world, 4, patient(0))
            before = uids(world)
            world.add_node("stopped")
            await asyncio.sleep(5)
            world.agents.down.add("stopped")
            extended = {"spec": {"leaseDurationSeconds": 60, "renewTime": "2030-01-01T00:00:00.000000Z"}}
            await world.client.patch(resources.LEASES, "stopped", extended, LEASES)
            await asyncio.sleep(stopped_for)
            world.agents.down |= {"n1", "n2"}
            await asyncio.sleep(20)
            assert uids(world) == before
            # They do not reconnect at the same moment.
            for name in ("n1", "n2"):
                world.agents.down.remove(name)
                await asyncio.sleep(5)
            assert uids(world) == before

    run_virtual(main())


@pytest.mark.parametrize("quorum", [True, False])
def test_a_lagging_watch_of_leases_loses_no_node(quorum: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        world, lagging = World(), False
        watch, get = world.client.watch, world.client.get

        async def without_n1(resource: Resource, *args: Any, **more: Any) -> AsyncIterator[Sequence[WatchEvent]]:
            async for events in watch(resource, *args, **more):
                yield [e for e in events if not (lagging and resource == resources.LEASES and b'"n1"' in e.object)]

        async def unavailable(resource: Resource, *args: Any, **more: Any) -> bytes:
            if lagging and not quorum:
                raise errors.unavailable("the store is not responding")
            return await get(resource, *args, **more)

        monkeypatch.setattr(world.client, "watch", without_n1)
        monkeypatch.setattr(world.client, "get", unavailable)
        async with world.running(nodes=2):
            await asyncio.sleep(5)
            lagging = True
            await asyncio.sleep(30)
            assert not taints(world, "n1")
            assert not world.events("NodeNotReady")

    run_virtual(main())


@pytest.mark.parametrize("delay", [0, 30])
def test_a_pod_whose_status_cannot_be_written_does_not_delay_the_taint(
    delay: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        world = World()
        patch = world.client.patch

        async def webhook(resource: Resource, *args: Any, **more: Any) -> bytes:
            if resource == resources.PODS:
                await asyncio.sleep(delay)
                raise errors.internal("failed calling webhook")
            return await patch(resource, *args, **more)

        async with world.running(nodes=2):
            await deployed(world, 2, patient(None))
            monkeypatch.setattr(world.client, "patch", webhook)
            world.agents.down.add("n1")
            await world.until(lambda: ("unreachable", "NoExecute") in taints(world, "n1"), within=9)

    run_virtual(main())
