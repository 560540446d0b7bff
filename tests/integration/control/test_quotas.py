"""Quotas count what is there, from its creation to its end."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kind import Resource
from kybern.clock import run_virtual
from kybern.findings import Ref
from master.explain.kinds.admission import refused
from tests.integration.control.evictions import define_herds
from tests.integration.control.quotas import limit, used
from tests.integration.control.served import serving
from tests.integration.control.workloads import kind
from tests.unit.master.cluster import NAMESPACE, deployment

LABELS = {"app": "web"}
TEMPLATE = {"metadata": {"labels": LABELS}, "spec": {"containers": [{"name": "c", "image": "i"}]}}


def pod(name: str, requests: dict[str, str] | None = None, **spec: Any) -> dict[str, Any]:
    amounts = {"resources": {"requests": requests, "limits": requests}} if requests else {}
    containers = [{"name": "c", "image": "i", **amounts}]
    return {"metadata": {"name": name}, "spec": {"containers": containers, "terminationGracePeriodSeconds": 0, **spec}}


OBJECTS: list[tuple[Resource, str, dict[str, Any]]] = [
    (resources.CONFIG_MAPS, "count/configmaps", {}),
    (resources.SECRETS, "secrets", {}),
    (resources.SERVICES, "services", {"spec": {"ports": [{"port": 80}]}}),
    (
        resources.REPLICA_SETS, "count/replicasets.apps",
        {"spec": {"replicas": 0, "selector": {"matchLabels": LABELS}, "template": TEMPLATE}},
    ),
    (
        kind("ReplicationController"), "replicationcontrollers",
        {"spec": {"replicas": 0, "template": TEMPLATE}},
    ),
]  # fmt: skip


def test_quota_usage_follows_creation_and_deletion() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            counted = {key: "5" for _, key, _ in OBJECTS}
            await limit(world, "q", {**counted, "pods": "2", "requests.cpu": "1", "requests.example.com/gpu": "3"})
            before = used(world)
            assert (before["services"], before["pods"]) == ("1", "0"), "the Service of the API server is there"
            for resource, _, document in OBJECTS:
                await world.client.create(resource, {"metadata": {"name": "x"}, **document}, NAMESPACE)
            cpu_and_gpu = {"cpu": "600m", "example.com/gpu": "2"}
            await world.client.create(resources.PODS, pod("x", cpu_and_gpu), NAMESPACE)
            more = {key: str(int(before[key]) + 1) for key in counted}
            full = {**more, "pods": "1", "requests.cpu": "600m", "requests.example.com/gpu": "2"}
            await world.until(lambda: used(world) == full)
            with pytest.raises(StatusError, match=r"exceeded quota: q, requested: .*used: .*limited: "):
                await world.client.create(resources.PODS, pod("y", cpu_and_gpu), NAMESPACE)
            for resource in (*(o[0] for o in OBJECTS), resources.PODS):
                await world.client.delete(resource, "x", NAMESPACE)
            await world.until(lambda: used(world) == before)

    run_virtual(main())


def test_quota_scopes_select_pods() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            scopes = {"best": "BestEffort", "other": "NotBestEffort", "short": "Terminating", "long": "NotTerminating"}
            for name, scope in scopes.items():
                await limit(world, name, {"pods": "5"}, scope)

            def counts() -> str:
                return "".join(used(world, name)["pods"] for name in scopes)

            await world.client.create(resources.PODS, pod("a"), NAMESPACE)
            await world.until(lambda: counts() == "1001")
            await world.client.create(resources.PODS, pod("b", {"cpu": "1"}, activeDeadlineSeconds=3600), NAMESPACE)
            await world.until(lambda: counts() == "1111")
            await world.client.delete(resources.PODS, "a", NAMESPACE)
            await world.until(lambda: counts() == "0110")

    run_virtual(main())


def test_quota_requires_pod_resources_and_counts_sidecars() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await limit(world, "q", {"memory": "4Gi"})
            with pytest.raises(StatusError, match="failed quota: q: must specify memory for: c") as caught:
                await world.client.create(resources.PODS, pod("a"), NAMESPACE)
            assert "requires memory for: c" in refused(str(caught.value), Ref("Pod", "a")).cause
            amounts = {"requests": {"memory": "512Mi"}}
            sidecar = {"name": "s", "image": "i", "restartPolicy": "Always", "resources": amounts}
            await world.client.create(resources.PODS, pod("b", {"memory": "1Gi"}, initContainers=[sidecar]), NAMESPACE)
            await world.client.create(resources.PODS, pod("c", resources=amounts), NAMESPACE)
            await asyncio.sleep(3)
            assert used(world) == {"memory": "2Gi"}

    run_virtual(main())


def test_a_burst_of_custom_resources_gets_exactly_its_quota() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):
            herds = await define_herds(world)
            await limit(world, "q", {"count/herds.a.test": "30"})
            herd = {"apiVersion": "a.test/v1", "kind": "Herd", "metadata": {"generateName": "h"}}
            for too_many in (10, 40):
                burst = (world.client.create(herds, herd, NAMESPACE) for _ in range(40))
                answers = await asyncio.gather(*burst, return_exceptions=True)
                assert [a.code for a in answers if isinstance(a, StatusError)] == [403] * too_many
                await asyncio.sleep(3)

    run_virtual(main())


def test_pods_on_a_lost_node_give_their_quota_back() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await limit(world, "q", {"pods": "2"})
            await world.client.create(resources.DEPLOYMENTS, deployment(replicas=2), NAMESPACE)
            await world.until(lambda: len(world.ready()) == 2)
            world.agents.down.add("n1")
            await world.until(lambda: [p["spec"]["nodeName"] for p in world.ready()] == ["n2", "n2"])

    run_virtual(main())
