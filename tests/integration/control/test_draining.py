"""How `kybern reset` and `kybern upgrade --drain` empty a node."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from kybern.api import resources
from kybern.api.records.nodes.reboots import DRAIN
from kybern.api.wellknown import LABEL_EXCLUDE_FROM_LOAD_BALANCERS as EXCLUDED
from kybern.clock import run_virtual
from kybern.config.models import ControllersConfig
from kybern.errors import UserError
from kybern.host import drain
from tests.integration.control.evictions import BUDGETS
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.workloads import kind
from tests.unit.master.cluster import NAMESPACE, deployment


def test_a_drain_respects_budgets_and_leaves_daemon_sets() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            client, messages = world.client, list[str]()
            budget = {"minAvailable": 4, "selector": {"matchLabels": {"app": "web"}}}
            await client.create(BUDGETS, {"metadata": {"name": "web"}, "spec": budget}, NAMESPACE)
            await client.create(resources.DEPLOYMENTS, deployment(replicas=4), NAMESPACE)
            spec = {field: deployment("agent")["spec"][field] for field in ("selector", "template")}
            await client.create(kind("DaemonSet"), {"metadata": {"name": "agent"}, "spec": spec}, NAMESPACE)
            await world.until(lambda: len(world.ready(app="web")) == 4 and bool(world.ready(app="agent")))

            def on_n1(app: str) -> list[str]:
                return [pod["metadata"]["uid"] for pod in world.pods(app=app) if pod["spec"].get("nodeName") == "n1"]

            web, agent = on_n1("web"), on_n1("agent")
            assert await drain.cordon(client, "n1")
            assert not await drain.cordon(client, "n1")
            with pytest.raises(UserError, match="n1 is not drained after 300 s, because of pod default/web-"):
                await drain.evict(client, "n1", messages.append)
            assert any("disruption budget" in message for message in messages)
            assert on_n1("web") == web
            await client.patch(BUDGETS, "web", {"spec": {"minAvailable": 3}}, NAMESPACE)
            assert await drain.evict(client, "n1", messages.append) == len(web)
            assert (on_n1("web"), on_n1("agent")) == ([], agent)

    run_virtual(main())


async def crowded(world: ServedWorld) -> None:
    """Put both replicas of a Deployment on n1, and cordon it."""
    await drain.cordon(world.client, "n2")
    await asyncio.sleep(5)
    await world.client.create(resources.DEPLOYMENTS, deployment(replicas=2), NAMESPACE)
    await world.until(lambda: len(world.ready(app="web")) == 2)
    assert serving_nodes(world) == ["n1", "n1"]
    for name in ("n1", "n2"):
        await drain.cordon(world.client, name, on=name == "n1")


def serving_nodes(world: ServedWorld) -> list[str]:
    return [pod["spec"]["nodeName"] for pod in world.ready(app="web") if "deletionTimestamp" not in pod["metadata"]]


def test_a_replica_serves_throughout_a_drain_and_a_change_of_the_leader() -> None:
    async def main() -> None:
        async with serving() as world:
            async with world.reign("m1"):
                await crowded(world)
                draining = asyncio.create_task(drain.evict(world.client, "n1", lambda _: None))
                while len(serving_nodes(world)) == 2:  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
                assert serving_nodes(world) == ["n1"]
            async with world.reign("m2"):
                while not draining.done():
                    assert serving_nodes(world)
                    await asyncio.sleep(0.05)
                assert (draining.result(), len(serving_nodes(world))) == (2, 2)
                assert "n1" not in serving_nodes(world)
                assert EXCLUDED in str(world.client.read(resources.NODES, "n1"))
                await drain.cordon(world.client, "n1", on=False)
                await world.until(lambda: EXCLUDED not in str(world.client.read(resources.NODES, "n1")))

    run_virtual(main())


def test_an_interrupted_drain_evicts_no_further_pod() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await crowded(world)
            draining = asyncio.create_task(drain.evict(world.client, "n1", lambda _: None))
            while len(serving_nodes(world)) == 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            draining.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await draining
            await asyncio.sleep(20)
            assert "n1" in serving_nodes(world)
            assert DRAIN not in str(world.client.read(resources.NODES, "n1"))

    run_virtual(main())


def test_uncordoning_a_node_stops_its_drain() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await crowded(world)
            draining = asyncio.create_task(drain.evict(world.client, "n1", lambda _: None))
            while len(serving_nodes(world)) == 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            await drain.cordon(world.client, "n1", on=False)
            with pytest.raises(UserError, match="n1 has been uncordoned"):
                await draining
            assert "n1" in serving_nodes(world)

    run_virtual(main())


def test_a_node_is_drained_beside_masters_that_drain_no_node() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1", ControllersConfig(disabled=["drain-controller"])):
            await crowded(world)
            messages = list[str]()
            assert await drain.evict(world.client, "n1", messages.append) == 2
            assert messages == ["draining: no master has begun, so all pods are evicted at once"]

    run_virtual(main())
