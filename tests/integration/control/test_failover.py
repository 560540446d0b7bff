"""Lost nodes with the default settings, on a real API server: who is replaced when, and who is left alone."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.helpers.pods.tolerations import FAILOVER_CONDITION, NOT_READY, UNREACHABLE
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from kybern.document import Document
from master.admission.attributes import AdmissionRequest
from master.admission.plugins.default_tolerations import DefaultTolerationSeconds
from master.controllers.nodes import power_off
from master.migrations import tolerations
from tests.integration.control.power_off import HOOKED, Switch
from tests.integration.control.served import ServedWorld, serving
from tests.integration.control.workloads import CLAIMS, JOBS, SETS, create, kind, template
from tests.seeds import tiered
from tests.unit.master.cluster import NAMESPACE, is_ready

DEPLOYMENTS = resources.DEPLOYMENTS
OUT_OF_SERVICE = {"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}
Start = Callable[[ServedWorld], Awaitable[object]]


def cluster(**settings: Any) -> contextlib.AbstractAsyncContextManager[ServedWorld]:
    """Only n1 so far, so that pods start there; nobody leads yet."""
    return serving(1, cluster=Cluster(**settings))


async def lose_n1(world: ServedWorld, pods: int = 1, **n2: Any) -> set[str]:
    """Wait for the pods, add n2 and cut n1 off; returns the pods' uids."""
    await world.until(lambda: len(world.ready()) == pods)
    await world.join("n2", **n2)
    await asyncio.sleep(5)
    world.agents.down.add("n1")
    return uids(world.ready())


def uids(pods: list[Document]) -> set[str]:
    return {p["metadata"]["uid"] for p in pods}


def all_pods(world: ServedWorld) -> list[Document]:
    return world.client.all(resources.PODS)


def ready_on(world: ServedWorld, node: str) -> int:
    return sum(p["spec"]["nodeName"] == node for p in world.ready())


def toleration(key: str, seconds: int) -> Document:
    return {"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": seconds}


def seconds_of(pod: Document) -> list[int]:
    return [t["tolerationSeconds"] for t in pod["spec"]["tolerations"]]


async def add_taint(world: ServedWorld, name: str, taint: Document) -> None:
    node = json.loads(await world.client.get(resources.NODES, name))
    await world.client.patch(resources.NODES, name, {"spec": {"taints": [*node["spec"].get("taints", ()), taint]}})


async def bare(world: ServedWorld, name: str = "bare", **spec: Any) -> None:
    await world.until(lambda: bool(world.client.read(resources.SERVICE_ACCOUNTS, "default", NAMESPACE)))
    await world.client.create(resources.PODS, {"metadata": {"name": name}, "spec": template(**spec)["spec"]}, NAMESPACE)


def with_volume(**source: Any) -> Document:
    result = template(volumes=[{"name": "data", **source}])
    result["spec"]["containers"][0]["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    return result


async def with_claim(world: ServedWorld, mode: str, **source: Any) -> None:
    common = {"accessModes": [mode], "storageClassName": ""}
    volume = {**common, "capacity": {"storage": "1Gi"}, **(source or {"nfs": {"server": "nas", "path": "/"}})}
    await world.client.create(kind("PersistentVolume"), {"metadata": {"name": "data"}, "spec": volume})
    claim = {**common, "resources": {"requests": {"storage": "1Gi"}}}
    await world.client.create(CLAIMS, {"metadata": {"name": "data"}, "spec": claim}, NAMESPACE)
    await create(world, DEPLOYMENTS, template=with_volume(persistentVolumeClaim={"claimName": "data"}))


WAITING: dict[str, Start] = {
    "no controller": bare,
    "a Job": lambda w: create(w, JOBS, backoffLimit=0, template=template(restartPolicy="Never")),
    "a StatefulSet": lambda w: create(w, SETS, template=template(terminationGracePeriodSeconds=0)),
    "Recreate": lambda w: create(w, DEPLOYMENTS, strategy={"type": "Recreate"}, template=template()),
    "only one writer": lambda w: with_claim(w, "ReadWriteOnce"),
    "data is on that node": lambda w: with_claim(w, "ReadWriteMany", hostPath={"path": "/data"}),
    "is on that node": lambda w: create(w, DEPLOYMENTS, template=with_volume(hostPath={"path": "/data"})),
    "names that node": lambda w: create(w, DEPLOYMENTS, template=template(nodeName="n1")),
    "no other ready node": lambda w: create(
        w, DEPLOYMENTS, template=template(nodeSelector={"kubernetes.io/hostname": "n1"})
    ),
}


@pytest.mark.parametrize("reason", tiered(list(WAITING), quick=2))
def test_other_than_stateless_pods_survive_an_outage_and_are_evicted_after_300_seconds(reason: str) -> None:
    async def main() -> None:
        async with cluster() as world, world.reign("m1"):
            await WAITING[reason](world)
            before = await lose_n1(world)
            await asyncio.sleep(20)
            assert uids(all_pods(world)) == uids(world.pods()) == before
            assert not world.ready()
            assert reason in world.events("WaitingForNode")[0]
            world.agents.down.clear()
            await asyncio.sleep(10)
            assert uids(all_pods(world)) == uids(world.ready()) == before
            if reason in ("a Job", "no other ready node"):
                world.agents.down.add("n1")
                assert 305 <= await world.until(lambda: not before & uids(world.pods()), within=320) <= 310

    run_virtual(main())


@pytest.mark.parametrize(
    "start",
    [
        lambda w: create(w, DEPLOYMENTS, template=template()),
        lambda w: create(w, resources.REPLICA_SETS, template=template()),
        lambda w: with_claim(w, "ReadWriteMany"),
    ],
)
def test_a_stateless_replica_is_replaced_within_ten_seconds(start: Start) -> None:
    async def main() -> None:
        async with cluster() as world, world.reign("m1"):
            await start(world)
            before = await lose_n1(world)
            assert await world.until(lambda: ready_on(world, "n2") == 1) < 10
            await world.until(lambda: not before & uids(world.pods()), within=1)
            world.agents.down.clear()
            await world.until(lambda: len(all_pods(world)) == ready_on(world, "n2") == 1)

    run_virtual(main())


@pytest.mark.parametrize("obstacle", ["resources", "quota", "image"])
def test_a_replica_whose_replacement_cannot_run_is_not_killed(obstacle: str) -> None:
    async def main() -> None:
        async with cluster() as world, world.reign("m1"):
            pod_template = template()
            pod_template["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "2"}}
            await create(world, DEPLOYMENTS, template=pod_template)
            if obstacle == "quota":
                quota = {"metadata": {"name": "one"}, "spec": {"hard": {"pods": "1"}}}
                await world.client.create(kind("ResourceQuota"), quota, NAMESPACE)
            before = await lose_n1(world, cpu="1" if obstacle == "resources" else "4")
            if obstacle == "image":
                world.agents.waits["v1"] = {"reason": "ErrImagePull"}
            await asyncio.sleep(30)
            assert len(world.pods()) == (1 if obstacle == "quota" else 2)
            world.agents.down.clear()
            await asyncio.sleep(3)
            if obstacle == "image":
                # What the agent of a pod that has run all along reports.
                (old,) = (p for p in world.pods() if p["metadata"]["uid"] in before)
                ready = [{**c, "status": "True"} if c["type"] == "Ready" else c for c in old["status"]["conditions"]]
                patch = {"status": {"conditions": ready}}
                await world.client.patch(
                    resources.PODS, old["metadata"]["name"], patch, NAMESPACE, subresource="status"
                )
            await asyncio.sleep(70)
            (pod,) = all_pods(world)
            assert uids([pod]) == before
            assert is_ready(pod)
            assert FAILOVER_CONDITION not in [c["type"] for c in pod["status"]["conditions"]]

    run_virtual(main())


def test_a_replica_moves_once_another_node_is_uncordoned() -> None:
    async def main() -> None:
        async with cluster() as world, world.reign("m1"):
            await create(world, DEPLOYMENTS, template=template())
            before = await lose_n1(world, unschedulable=True)
            await asyncio.sleep(20)
            assert uids(all_pods(world)) == before
            await world.client.patch(resources.NODES, "n2", {"spec": {"unschedulable": None}})
            await world.until(lambda: ready_on(world, "n2") == 1, within=10)

    run_virtual(main())


def test_replicas_with_an_empty_dir_get_replacements_and_keep_their_data_if_the_node_returns() -> None:
    async def main() -> None:
        async with cluster() as world, world.reign("m1"):
            await create(world, DEPLOYMENTS, replicas=3, template=with_volume(emptyDir={}))
            before = await lose_n1(world, 3)
            assert await world.until(lambda: ready_on(world, "n2") == 3) < 10
            await asyncio.sleep(20)
            world.agents.down.clear()
            await asyncio.sleep(10)
            assert uids(all_pods(world)) == uids(world.ready()) == before

    run_virtual(main())


@pytest.mark.parametrize(("own", "configured", "seconds"), [(300, None, 300), (0, None, 0), (None, 20, 20), (9, 20, 9)])
def test_explicit_tolerations_and_the_setting_decide(own: int | None, configured: int | None, seconds: int) -> None:
    async def main() -> None:
        async with cluster(default_toleration_seconds=configured) as world, world.reign("m1"):
            tolerations = [] if own is None else [toleration(NOT_READY, 60), toleration(UNREACHABLE, own)]
            await create(world, DEPLOYMENTS, template=template(tolerations=tolerations))
            await bare(world, tolerations=tolerations)
            before = await lose_n1(world, 2)
            assert seconds + 5 <= await world.until(lambda: uids(world.pods()) != before, within=320) <= seconds + 9
            await world.until(lambda: not before & uids(world.pods()), within=1)

    run_virtual(main())


@contextlib.contextmanager
def earlier_admission() -> Iterator[None]:
    """Admit pods as the version that gave them 60 s and 0 s did."""

    async def admit(_: DefaultTolerationSeconds, request: AdmissionRequest) -> None:
        if request.resource == resources.PODS and request.document is not None and request.old is None:
            present = request.document["spec"].setdefault("tolerations", [])
            for key, seconds in ((NOT_READY, 60), (UNREACHABLE, 0)):
                if all(t["key"] != key for t in present):
                    present.append(toleration(key, seconds))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(DefaultTolerationSeconds, "admit", admit)
        yield


def test_old_default_tolerations_are_lengthened_and_explicit_ones_kept() -> None:
    async def main() -> None:
        async with cluster() as world:
            with earlier_admission():
                async with world.reign("old"):
                    both = [toleration(NOT_READY, 60), toleration(UNREACHABLE, 0)]
                    await create(world, SETS, "default", template=template())
                    await create(world, SETS, "explicit", template=template(tolerations=both))
                    await bare(world)
                    await bare(world, "hasty", tolerations=both[1:])
                    await world.until(lambda: len(world.ready()) == 4)
            await tolerations.migrate({}, world.client)
            await asyncio.sleep(1)
            assert {p["metadata"]["name"]: seconds_of(p) for p in world.ready()} == {
                "default-0": [300, 300], "explicit-0": [60, 0], "bare": [300, 300], "hasty": [0, 300],
            }  # fmt: skip

    run_virtual(main())


@pytest.mark.parametrize("how", ["taint", "delete", "drain", "rollout"])
def test_a_stateful_pod_without_a_grace_period_is_replaced_only_after_fencing(how: str) -> None:
    async def main() -> None:
        async with cluster(default_toleration_seconds=0 if how == "taint" else None) as world, world.reign("m1"):
            await create(world, SETS, template=template(terminationGracePeriodSeconds=0))
            before = await lose_n1(world)
            if how == "delete":
                await world.client.delete(resources.PODS, "web-0", NAMESPACE)
            elif how == "drain":
                eviction = {"metadata": {"name": "web-0"}, "deleteOptions": {"gracePeriodSeconds": 0}}
                await world.client.create(resources.PODS, eviction, NAMESPACE, name="web-0", subresource="eviction")
            elif how == "rollout":
                await world.client.patch(SETS, "web", {"spec": {"template": template("v2")}}, NAMESPACE)
            await asyncio.sleep(30)
            assert uids(all_pods(world)) == before
            assert not world.pods()
            await add_taint(world, "n1", OUT_OF_SERVICE)
            await world.until(lambda: ready_on(world, "n2") == 1, within=10)

    run_virtual(main())


@pytest.mark.parametrize(("pinned", "calls"), [(False, ["n1"]), (True, [])])
def test_the_power_off_hook_runs_after_its_own_delay_for_a_pod_that_can_move(
    pinned: bool, calls: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(power_off, "run_hook", switch := Switch())

    async def main() -> None:
        async with cluster() as world, world.reign("m1", HOOKED):
            selector = {"kubernetes.io/hostname": "n1"} if pinned else {}
            await create(world, SETS, template=template(nodeSelector=selector))
            await lose_n1(world)
            await asyncio.sleep(35)
            assert not switch.asked
            await asyncio.sleep(15)
            assert (switch.asked, ready_on(world, "n2")) == (calls, len(calls))

    run_virtual(main())


def test_a_drill_does_not_run_the_power_off_hook(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(power_off, "run_hook", switch := Switch())

    async def main() -> None:
        async with cluster(drill=True) as world, world.reign("m1", HOOKED):
            await create(world, SETS, template=template())
            await lose_n1(world)
            await asyncio.sleep(100)
            assert not switch.asked
            assert "switches no machine off" in world.events("Drill")[0]

    run_virtual(main())


@pytest.mark.parametrize(("spec", "most"), [({}, 1), ({"nodeName": "n1"}, 7)])
def test_pods_that_tolerate_a_taint_for_zero_seconds_do_not_churn(spec: Document, most: int) -> None:
    async def main() -> None:
        async with cluster() as world, world.reign("m1"):
            await add_taint(world, "n1", {"key": "repair", "effect": "NoExecute"})
            await create(world, DEPLOYMENTS, template=template(tolerations=[toleration("repair", 0)], **spec))
            seen: set[str] = set()
            for _ in range(120):
                await asyncio.sleep(0.5)
                seen |= uids(all_pods(world))
            assert 1 <= len(seen) <= most

    run_virtual(main())


def test_a_pod_with_the_longest_grace_period_can_be_deleted() -> None:
    async def main() -> None:
        async with cluster() as world, world.reign("m1"):
            await bare(world, terminationGracePeriodSeconds=2**63 - 1)
            await world.until(lambda: len(world.ready()) == 1)
            await world.client.delete(resources.PODS, "bare", NAMESPACE)
            await world.until(lambda: not all_pods(world))

    run_virtual(main())
