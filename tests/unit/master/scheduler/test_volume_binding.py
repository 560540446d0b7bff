"""Pods that share a claim end up where its volume is, whoever chooses and whenever."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.helpers.volume_binding import SAME_NODE_AS
from kybern.api.kinds.core.volumes import PROVISIONER, SELECTED_NODE
from kybern.api.kinds.storage import CSI_DRIVERS, CSI_NODES, CSI_STORAGE_CAPACITIES
from kybern.clock import run_virtual
from master.scheduler.plugins.volumes import BIND_TIMEOUT
from master.scheduler.volumes import MAX_UNBOUND
from tests.unit.master.scheduler.cluster import Cluster
from tests.unit.master.scheduler.objects import NAMESPACE
from tests.unit.master.scheduler.prerequisites import CLAIM, CLAIMS, POD_GROUPS, VOLUMES, bind, claimed, group, storage

NODES = ("n1", "n2", "n3")
PODS = ("a", "b", "c", "d")


def cluster_with_claim(provisioner: str = "example.com/disks", **annotations: str) -> Cluster:
    cluster = Cluster()
    for name in NODES:
        cluster.node(name)
    storage(cluster, provisioner)
    metadata = {"name": "data", "namespace": NAMESPACE, "annotations": annotations}
    cluster.client.put(CLAIMS, {"metadata": metadata, "spec": CLAIM})
    return cluster


def local_volume(cluster: Cluster, node: str, **more: Any) -> None:
    here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
    spec = {
        "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}}, **more,
    }  # fmt: skip
    cluster.client.put(VOLUMES, {"metadata": {"name": f"on-{node}"}, "spec": spec, "status": {"phase": "Available"}})


def selected(cluster: Cluster) -> str:
    claim = cluster.client.read(CLAIMS, "data", NAMESPACE) or {}
    return str((claim["metadata"].get("annotations") or {}).get(SELECTED_NODE, ""))


async def provision(cluster: Cluster, node: str) -> None:
    local_volume(cluster, node)
    bind(cluster, "data", f"on-{node}")
    await asyncio.sleep(30)


@pytest.mark.parametrize("gang", [False, True])
def test_pods_that_share_a_new_claim_follow_the_first_choice(gang: bool) -> None:
    async def main() -> None:
        cluster = cluster_with_claim()
        cluster.client.put(POD_GROUPS, group("g", len(PODS)))
        more: dict[str, Any] = {"schedulingGroup": {"podGroupName": "g"}} if gang else {}
        for name in PODS:
            await cluster.pod(name, **claimed("data"), requests={"cpu": "500m"}, **more)
        async with cluster.running():
            await asyncio.sleep(5)
            patches = [c.body for c in cluster.client.calls if c.resource == CLAIMS and c.verb == "patch"]
            assert {p["metadata"]["annotations"][SELECTED_NODE] for p in patches} == {selected(cluster)}
            await provision(cluster, selected(cluster))
            assert {cluster.where(name) for name in PODS} == {selected(cluster)}
            assert not cluster.scheduler.snapshot.volumes.chosen

    run_virtual(main())


def test_claims_that_name_each_other_get_the_same_node() -> None:
    async def main() -> None:
        cluster = cluster_with_claim(PROVISIONER)
        for name in PODS:
            metadata = {"name": name, "namespace": NAMESPACE, "annotations": {SAME_NODE_AS: "gone,,a,b,c,d"}}
            cluster.client.put(CLAIMS, {"metadata": metadata, "spec": CLAIM})
            await cluster.pod(name, **claimed(name), requests={"cpu": "500m"})
        async with cluster.running():
            await asyncio.sleep(5)
            claims = (cluster.client.read(CLAIMS, name, NAMESPACE) or {} for name in PODS)
            assert len({claim["metadata"]["annotations"][SELECTED_NODE] for claim in claims}) == 1

    run_virtual(main())


@pytest.mark.parametrize(("provisioner", "asked"), [("example.com/disks", True), (PROVISIONER, False)])
def test_only_an_external_provisioner_is_asked_for_a_claim_with_a_selector(provisioner: str, asked: bool) -> None:
    async def main() -> None:
        cluster = cluster_with_claim(provisioner)
        spec = {**CLAIM, "selector": {"matchLabels": {"tier": "gold"}}}
        cluster.client.put(CLAIMS, {"metadata": {"name": "data", "namespace": NAMESPACE}, "spec": spec})
        await cluster.pod("a", **claimed("data"))
        async with cluster.running():
            await asyncio.sleep(5)
            assert bool(selected(cluster)) == asked

    run_virtual(main())


def test_pods_that_share_a_claim_take_one_static_volume() -> None:
    async def main() -> None:
        cluster = cluster_with_claim("kubernetes.io/no-provisioner")
        for node in NODES:
            local_volume(cluster, node)
        for name in PODS:
            await cluster.pod(name, **claimed("data"), requests={"cpu": "500m"})
        async with cluster.running():
            await asyncio.sleep(5)
            (taken,) = (v["metadata"]["name"] for v in cluster.client.all(VOLUMES) if "claimRef" in v["spec"])
            bind(cluster, "data", taken)
            await asyncio.sleep(5)
            assert {f"on-{cluster.where(name)}" for name in PODS} == {taken}

    run_virtual(main())


def test_an_earlier_leaders_choice_holds_also_against_preemption_and_a_pinned_pod() -> None:
    async def main() -> None:
        cluster = cluster_with_claim(**{SELECTED_NODE: "n3"})
        for node in NODES:
            cluster.node(node, cpu="1")
            await cluster.pod(f"low-{node}", nodeName=node, requests={"cpu": "1"}, priority=int(node[1]))
        async with cluster.running():
            await cluster.pod("pinned", **claimed("data"), nodeSelector={"kubernetes.io/hostname": "n1"})
            await cluster.pod("big", **claimed("data"), requests={"cpu": "1"}, priority=100)
            await asyncio.sleep(5)
            pods = cluster.client.all(resources.PODS)
            assert [p["metadata"]["name"] for p in pods if "deletionTimestamp" in p["metadata"]] == ["low-n3"]
            assert (selected(cluster), cluster.condition("pinned")["reason"]) == ("n3", "Unschedulable")

    run_virtual(main())


def test_a_pod_goes_where_the_volume_turns_out_to_be() -> None:
    async def main() -> None:
        cluster = cluster_with_claim()
        async with cluster.running():
            await cluster.pod("a", **claimed("data"))
            await asyncio.sleep(5)
            other = next(node for node in NODES if node != selected(cluster))
            await provision(cluster, other)
            assert cluster.where("a") == other

    run_virtual(main())


def test_a_provisioner_can_ask_for_a_new_choice_and_a_deleted_pod_holds_none() -> None:
    async def main() -> None:
        cluster = cluster_with_claim()
        async with cluster.running():
            await cluster.pod("a", **claimed("data"))
            await asyncio.sleep(5)
            again = {"metadata": {"annotations": {SELECTED_NODE: None}}}
            await cluster.client.patch(CLAIMS, "data", again, NAMESPACE)
            await asyncio.sleep(15)
            other = next(node for node in NODES if node != selected(cluster))
            assert selected(cluster)
            await cluster.client.delete(resources.PODS, "a", NAMESPACE, grace_seconds=0)
            await cluster.client.patch(CLAIMS, "data", again, NAMESPACE)
            await cluster.pod("b", **claimed("data"), nodeSelector={"kubernetes.io/hostname": other})
            await asyncio.sleep(15)
            assert selected(cluster) == other

    run_virtual(main())


def test_a_reserved_volume_decides_the_node_and_a_claim_that_only_names_one_waits() -> None:
    async def main() -> None:
        cluster = cluster_with_claim()
        local_volume(cluster, "n2", claimRef={"namespace": NAMESPACE, "name": "data"})
        named = {"metadata": {"name": "other", "namespace": NAMESPACE}, "spec": {**CLAIM, "volumeName": "on-n2"}}
        cluster.client.put(CLAIMS, named)
        async with cluster.running():
            await cluster.pod("a", **claimed("data"), nodeSelector={"kubernetes.io/hostname": "n1"})
            await cluster.pod("b", **claimed("other"))
            await asyncio.sleep(5)
            assert not selected(cluster)
            assert "unbound immediate" in cluster.condition("b")["message"]

    run_virtual(main())


def test_the_number_of_unbound_claims_of_a_pod_is_limited() -> None:
    async def main() -> None:
        cluster = cluster_with_claim()
        names = [f"c{number}" for number in range(MAX_UNBOUND + 1)]
        for name in names:
            cluster.client.put(CLAIMS, {"metadata": {"name": name, "namespace": NAMESPACE}, "spec": CLAIM})
        async with cluster.running():
            await cluster.pod("a", volumes=[{"name": n, "persistentVolumeClaim": {"claimName": n}} for n in names])
            await asyncio.sleep(2)
            assert f"more than {MAX_UNBOUND} unbound" in cluster.condition("a")["message"]

    run_virtual(main())


@pytest.mark.parametrize("change", ["claim deleted", "other node selected", "timeout"])
def test_pod_is_not_bound_when_provisioning_goes_wrong(change: str) -> None:
    async def main() -> None:
        cluster = cluster_with_claim()
        async with cluster.running():
            await cluster.pod("a", **claimed("data"), nodeSelector={"kubernetes.io/hostname": "n1"})
            await asyncio.sleep(5)
            assert selected(cluster) == "n1"
            if change == "claim deleted":
                await cluster.client.delete(CLAIMS, "data", NAMESPACE)
            elif change == "other node selected":
                await cluster.client.patch(
                    CLAIMS, "data", {"metadata": {"annotations": {SELECTED_NODE: "n2"}}}, NAMESPACE
                )
            await asyncio.sleep(BIND_TIMEOUT + 5 if change == "timeout" else 5)
            assert not cluster.where("a")
            expected = {"claim deleted": "is gone", "other node selected": "provisioned on n2", "timeout": "not ready"}
            assert expected[change] in str([call.body for call in cluster.client.calls])

    run_virtual(main())


def test_static_volume_that_another_claim_took_is_not_taken_back() -> None:
    async def main() -> None:
        cluster = cluster_with_claim("kubernetes.io/no-provisioner")
        local_volume(cluster, "n1")
        async with cluster.running():
            await cluster.pod("a", **claimed("data"))
            await asyncio.sleep(5)
            await cluster.client.patch(VOLUMES, "on-n1", {"spec": {"claimRef": {"name": "other", "uid": "other"}}})
            await asyncio.sleep(30)
            assert not cluster.where("a")
            assert cluster.client.all(VOLUMES)[0]["spec"]["claimRef"]["name"] == "other"
            assert not cluster.scheduler.snapshot.volumes.chosen

    run_virtual(main())


def test_node_volume_limits_hold_a_pod_back_until_a_volume_leaves() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1")
        drivers = [{"name": "disks", "allocatable": {"count": 1}}]
        cluster.client.put(CSI_NODES, {"metadata": {"name": "n1"}, "spec": {"drivers": drivers}})
        for name in ("first", "second"):
            spec = {
                "csi": {"driver": "disks", "volumeHandle": name},
                "claimRef": {"namespace": NAMESPACE, "name": name},
            }
            cluster.client.put(VOLUMES, {"metadata": {"name": name}, "spec": spec})
            cluster.client.put(CLAIMS, {"metadata": {"name": name, "namespace": NAMESPACE}, "spec": CLAIM})
            bind(cluster, name, name)
        async with cluster.running():
            for name in ("first", "second"):
                await cluster.pod(name, **claimed(name))
                await asyncio.sleep(5)
            assert cluster.where("first") == "n1"
            assert "exceed max volume count" in cluster.condition("second")["message"]
            await cluster.client.delete(resources.PODS, "first", NAMESPACE, grace_seconds=0)
            await asyncio.sleep(15)
            assert cluster.where("second") == "n1"

    run_virtual(main())


def capacity(cluster: Cluster, node: str, **fields: Any) -> None:
    where = {"matchLabels": {"kubernetes.io/hostname": node}}
    document = {"metadata": {"name": node, "namespace": "drivers"}, "storageClassName": "local", "nodeTopology": where}
    cluster.client.put(CSI_STORAGE_CAPACITIES, document | fields)


@pytest.mark.parametrize(
    "too_small",
    [
        {"capacity": "1Mi"}, {"capacity": "1Ti", "maximumVolumeSize": "1Mi"}, {},
        {"capacity": "1Ti", "storageClassName": "other"}, {"capacity": "1Ti", "nodeTopology": None},
    ],
)  # fmt: skip
def test_a_new_volume_waits_for_a_node_whose_csi_storage_capacity_has_room(too_small: dict[str, Any]) -> None:
    async def main() -> None:
        cluster = cluster_with_claim()
        cluster.client.put(CSI_DRIVERS, {"metadata": {"name": "example.com/disks"}, "spec": {"storageCapacity": True}})
        capacity(cluster, "n1", **too_small)
        await cluster.pod("a", **claimed("data"))
        async with cluster.running():
            await asyncio.sleep(5)
            pod = cluster.client.read(resources.PODS, "a", NAMESPACE) or {}
            assert "3 node(s) did not have enough free storage" in pod["status"]["conditions"][0]["message"]
            capacity(cluster, "n3", capacity="100Gi")
            await asyncio.sleep(15)
            assert selected(cluster) == "n3"

    run_virtual(main())
