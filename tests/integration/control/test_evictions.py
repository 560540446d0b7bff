"""Evictions ask the budgets of the pods that they end."""

from __future__ import annotations

import asyncio
import json

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.clock import run_virtual
from tests.integration.control.evictions import BUDGETS, define_herds, evict
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.workloads import fail, template
from tests.unit.master.cluster import NAMESPACE, deployment


def allowed(world: ServedWorld) -> int:
    budget = world.client.read(BUDGETS, "web", NAMESPACE) or {}
    return int((budget.get("status") or {}).get("disruptionsAllowed", -1))


def test_eviction_waits_for_its_disruption_budget() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            budget = {"minAvailable": 3, "selector": {"matchLabels": {"app": "web"}}}
            await world.client.create(BUDGETS, {"metadata": {"name": "web"}, "spec": budget}, NAMESPACE)
            await world.client.create(resources.DEPLOYMENTS, deployment(replicas=3), NAMESPACE)
            await world.until(lambda: len(world.ready()) == 3 and allowed(world) == 0)
            name = world.ready()[0]["metadata"]["name"]
            with pytest.raises(StatusError, match="would violate the pod's disruption budget") as caught:
                await evict(world, name)
            assert caught.value.code == 429
            await world.client.patch(BUDGETS, "web", {"spec": {"minAvailable": 2}}, NAMESPACE)
            await world.until(lambda: allowed(world) == 1)
            await evict(world, name)
            gone = world.client.read(resources.PODS, name, NAMESPACE)
            assert gone is None or "DisruptionTarget" in {c["type"] for c in gone["status"]["conditions"]}
            await world.until(lambda: len(world.ready()) == 3 and allowed(world) == 1)

    run_virtual(main())


async def protect(world: ServedWorld) -> None:
    budget = {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "web"}}}
    await world.client.create(BUDGETS, {"metadata": {"name": "web"}, "spec": budget}, NAMESPACE)


def test_disruption_budget_holds_while_its_status_is_stale() -> None:
    async def main() -> None:
        async with serving() as world:
            async with world.reign("m1"):
                await protect(world)
                await world.client.create(resources.DEPLOYMENTS, deployment(replicas=2), NAMESPACE)
                await world.until(lambda: allowed(world) == 1)
            first, second = (p["metadata"]["name"] for p in world.ready())
            await fail(world, first)
            with pytest.raises(StatusError, match="would violate"):
                await evict(world, second)

    run_virtual(main())


@pytest.mark.parametrize("scalable", [True, False])
def test_disruption_budget_uses_the_scale_of_a_custom_owner(scalable: bool) -> None:
    herd = {"apiVersion": "a.test/v1", "kind": "Herd"}

    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            herds = await define_herds(world, scalable=scalable)
            document = {**herd, "metadata": {"name": "h"}, "spec": {"replicas": 3}}
            created = json.loads(await world.client.create(herds, document, NAMESPACE))
            owner = {**herd, "name": "h", "uid": created["metadata"]["uid"], "controller": True}
            await protect(world)
            for name in "abc":
                assert allowed(world) <= 0
                pod = template()
                pod["metadata"] |= {"name": name, "ownerReferences": [owner]}
                await world.client.create(resources.PODS, pod, NAMESPACE)
                await asyncio.sleep(3)
            (condition,) = world.client.all(BUDGETS)[0]["status"]["conditions"]
            assert (allowed(world), condition["reason"]) == ((1, "SufficientPods") if scalable else (0, "SyncFailed"))

    run_virtual(main())
