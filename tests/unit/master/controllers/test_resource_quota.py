"""A recount decodes only what has changed, and still notices all that changes a quota's usage."""

from __future__ import annotations

import asyncio
from datetime import timedelta

from kybern.api import resources
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.quota_usage import usage_of
from kybern.api.resources import Registry
from kybern.clock import rfc3339, run_virtual
from kybern.key import Key
from master.controllers.api import resource_quota
from master.controllers.api.resource_quota import ResourceQuotaController
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.stale_caches import frozen

HARD = {"pods": "100", "requests.cpu": "100"}


def put_pod(world, name, cpu="100m", **metadata):
    container = {"name": "c", "image": "v1", "resources": {"requests": {"cpu": cpu}}}
    metadata |= {"name": name, "namespace": NAMESPACE}
    world.client.put(resources.PODS, {"metadata": metadata, "spec": {"containers": [container]}})


async def counted(world, controller):
    usage, _ = await controller._count(controller._quotas.get(Key(NAMESPACE, "q")))
    return usage["pods"], usage["requests.cpu"] * 1000


def with_quota(steps):
    async def main():
        world = World()
        world.client.put(RESOURCE_QUOTAS, {"metadata": {"name": "q", "namespace": NAMESPACE}, "spec": {"hard": HARD}})
        for number in range(20):
            put_pod(world, f"p{number}")
        registry = Registry([resources.PODS, RESOURCE_QUOTAS])
        async with frozen(world, lambda context: ResourceQuotaController(context, registry)) as controller:
            assert await counted(world, controller) == (20, 2000)
            await steps(world, controller)

    run_virtual(main())


def test_a_recount_decodes_only_changed_objects(monkeypatch):
    decoded = []

    def noting(resource, document):
        decoded.append(document["metadata"]["name"])
        return usage_of(resource, document)

    async def steps(world, controller):
        monkeypatch.setattr(resource_quota, "usage_of", noting)
        put_pod(world, "p0", "300m")
        await world.client.delete(resources.PODS, "p1", NAMESPACE, grace_seconds=0)
        assert await counted(world, controller) == (19, 2100)
        assert decoded == ["p0"]

    with_quota(steps)


def test_an_unchanged_pod_stops_counting_after_its_grace_period():
    async def steps(world, controller):
        put_pod(world, "p0", deletionTimestamp=rfc3339(world.clock.now() + timedelta(seconds=30)))
        assert await counted(world, controller) == (20, 2000)
        await asyncio.sleep(31)
        assert await counted(world, controller) == (19, 1900)

    with_quota(steps)


def test_other_scopes_count_unchanged_objects_anew():
    async def steps(_, controller):
        quota = controller._quotas.get(Key(NAMESPACE, "q"))
        scoped = resource_quota.Quota(metadata=quota.metadata, spec={"hard": HARD, "scopes": ["BestEffort"]})
        assert (await controller._count(scoped))[0]["pods"] == 0

    with_quota(steps)
