"""What pods wait for: others, gates, their gang, or the end of lesser ones; on virtual time."""

from __future__ import annotations

import asyncio
import random
from typing import Any

from kybern.api import resources
from kybern.api.errors import not_found, unavailable
from kybern.client.controller import ControllerContext
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import run_virtual
from kybern.config.models import SchedulerConfig, SchedulerProfile
from master.scheduler.event_handlers import SYNC_TIMEOUT
from master.scheduler.scheduler import Scheduler
from tests.unit.master.scheduler.cluster import Cluster
from tests.unit.master.scheduler.decisions import EXPRESSIONS, pod_term
from tests.unit.master.scheduler.objects import NAMESPACE
from tests.unit.master.scheduler.prerequisites import CLAIM, CLAIMS, POD_GROUPS, VOLUMES, bind, claimed, group, storage


def test_pod_affinity_requeues_the_waiting_pod() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1")
        near = {"podAffinity": {EXPRESSIONS: [pod_term(app="web")]}}
        async with cluster.running():
            await cluster.pod("guest", affinity=near)
            await asyncio.sleep(3)
            assert cluster.where("guest") == ""
            calls = len(cluster.client.calls)
            await cluster.pod("stranger", labels={"app": "other"})
            await asyncio.sleep(3)
            guest_calls = [c for c in cluster.client.calls[calls:] if c.key.name == "guest"]
            assert not guest_calls  # nothing that it waits for has happened
            await cluster.pod("web", labels={"app": "web"})
            await asyncio.sleep(2)
            assert cluster.where("guest") == "n1"

    run_virtual(main())


def test_scheduling_gate_shows_in_the_status_until_removed() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1")
        async with cluster.running():
            await cluster.pod("gated", schedulingGates=[{"name": "example.com/wait"}])
            await asyncio.sleep(1)
            condition = cluster.condition("gated")
            assert (condition["status"], condition["reason"]) == ("False", "SchedulingGated")
            assert condition["message"] == "Scheduling is blocked due to non-empty scheduling gates"
            calls = len(cluster.client.calls)
            await asyncio.sleep(100)
            assert len(cluster.client.calls) == calls
            await cluster.client.patch(resources.PODS, "gated", {"spec": {"schedulingGates": None}}, NAMESPACE)
            await asyncio.sleep(1)
            assert cluster.where("gated") == "n1"
            assert cluster.condition("gated")["status"] == "True"

    run_virtual(main())


def test_higher_priority_pod_preempts_others() -> None:
    async def main() -> None:
        cluster = Cluster()
        for name in ("n1", "n2"):
            cluster.node(name, cpu="2")
        async with cluster.running():
            for number in range(4):
                await cluster.pod(f"small{number}", requests={"cpu": "1"}, priority=number)
            await asyncio.sleep(2)
            await cluster.pod("big", requests={"cpu": "1"}, priority=1000)
            await asyncio.sleep(2)
            stored_pod = cluster.client.read(resources.PODS, "big", NAMESPACE)
            assert stored_pod is not None
            assert stored_pod["status"]["nominatedNodeName"] == cluster.where("small0")
            victim = cluster.client.read(resources.PODS, "small0", NAMESPACE)
            assert victim is not None
            assert victim["metadata"]["deletionTimestamp"]
            reasons = {c["type"]: c.get("reason") for c in victim["status"]["conditions"]}
            assert reasons["DisruptionTarget"] == "PreemptionByScheduler"
            # The room is kept for it: a lesser pod does not get it.
            await cluster.pod("late", requests={"cpu": "1"}, priority=0)
            await asyncio.sleep(20)
            assert (cluster.where("big"), cluster.where("late")) == ("", "")
            await cluster.client.delete(resources.PODS, "small0", NAMESPACE, grace_seconds=0)
            await asyncio.sleep(1)
            assert cluster.where("big") == stored_pod["status"]["nominatedNodeName"]
            await asyncio.sleep(20)
            assert cluster.where("late") == ""
            deleted = [c.key.name for c in cluster.client.calls if c.verb == "delete" and c.body["grace"] is None]
            assert deleted == ["small0"]

    run_virtual(main())


def test_victims_that_cannot_be_ended_stay_and_the_pod_tries_again() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1", cpu="1")
        async with cluster.running():
            await cluster.pod("small", requests={"cpu": "1"})
            await asyncio.sleep(1)
            cluster.client.fail_next("delete", unavailable("no leader"))
            await cluster.pod("big", requests={"cpu": "1"}, priority=5)
            await asyncio.sleep(0.5)
            assert cluster.scheduler.snapshot.pod("uid-big") is None
            await asyncio.sleep(5)
            small = cluster.client.read(resources.PODS, "small", NAMESPACE)
            assert small is not None
            assert small["metadata"]["deletionTimestamp"]

    run_virtual(main())


def test_gang_scheduling_is_all_or_nothing() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1", cpu="2")
        member = {"requests": {"cpu": "1"}, "schedulingGroup": {"podGroupName": "train"}}
        async with cluster.running():
            for number in range(2):
                await cluster.pod(f"m{number}", **member, labels={"app": "train"})
            await asyncio.sleep(2)
            assert "not found" in cluster.condition("m0")["message"]
            cluster.client.put(POD_GROUPS, group("train", 3))
            await asyncio.sleep(15)
            assert "2 of the 3 pods" in cluster.condition("m0")["message"]
            await cluster.pod("m2", **member, labels={"app": "train"})
            await asyncio.sleep(15)
            assert [cluster.where(f"m{n}") for n in range(3)] == ["", "", ""]
            assert "would fit" in cluster.condition("m1")["message"]
            await cluster.pod("single", requests={"cpu": "1"})
            await asyncio.sleep(1)
            assert cluster.where("single") == "n1"
            cluster.node("n2", cpu="2")
            await asyncio.sleep(15)
            assert sorted(cluster.where(f"m{n}") for n in range(3)) == ["n1", "n2", "n2"]

    run_virtual(main())


def test_gang_preemption_is_all_or_nothing() -> None:
    async def main() -> None:
        cluster = Cluster()
        for name in ("n1", "n2"):
            cluster.node(name, cpu="1")
        member = {"requests": {"cpu": "1"}, "schedulingGroup": {"podGroupName": "train"}, "priority": 10}
        async with cluster.running():
            cluster.client.put(POD_GROUPS, group("train", 3))
            await cluster.pod("small", requests={"cpu": "1"})
            await asyncio.sleep(1)
            for number in range(3):
                await cluster.pod(f"m{number}", **member)
            await asyncio.sleep(20)
            small = cluster.client.read(resources.PODS, "small", NAMESPACE)
            assert small is not None
            assert "deletionTimestamp" not in small["metadata"]
            cluster.node("n3", cpu="1")
            await asyncio.sleep(15)
            assert [cluster.where(f"m{n}") for n in range(3)] == ["", "", ""]
            small = cluster.client.read(resources.PODS, "small", NAMESPACE)
            assert small is not None
            assert small["metadata"]["deletionTimestamp"]
            await cluster.client.delete(resources.PODS, "small", NAMESPACE, grace_seconds=0)
            await asyncio.sleep(5)
            assert sorted(cluster.where(f"m{n}") for n in range(3)) == ["n1", "n2", "n3"]

    run_virtual(main())


def test_each_profile_has_its_pods_and_others_are_left_alone() -> None:
    async def main() -> None:
        packing: dict[str, Any] = {"arguments": {"NodeResourcesFit": {"strategy": "MostAllocated"}}}
        disabled = ["NodeResourcesBalancedAllocation", "PodTopologySpread"]
        profiles = [SchedulerProfile(), SchedulerProfile(name="packing", disabled=disabled, **packing)]
        cluster = Cluster(SchedulerConfig(profiles=profiles))
        for number in range(4):
            cluster.node(f"n{number}", cpu="8")
        async with cluster.running():
            for number in range(4):
                await cluster.pod(f"p{number}", requests={"cpu": "1"}, schedulerName="packing")
                await cluster.pod(f"x{number}", requests={"cpu": "1"}, schedulerName="somebody")
                await asyncio.sleep(1)
            assert len({cluster.where(f"p{n}") for n in range(4)}) == 1
            assert {cluster.where(f"x{n}") for n in range(4)} == {""}

    run_virtual(main())


def test_wait_for_first_consumer_binds_a_volume_of_the_chosen_node() -> None:
    async def main() -> None:
        cluster = Cluster()
        for name in ("n1", "n2", "n3"):
            cluster.node(name)
        storage(cluster, "kubernetes.io/no-provisioner")
        here = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["n2"]}]}
        spec = {
            "storageClassName": "local",
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "5Gi"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [here]}},
        }
        async with cluster.running():
            for name in ("a", "b"):
                cluster.client.put(CLAIMS, {"metadata": {"name": name, "namespace": NAMESPACE}, "spec": CLAIM})
                await cluster.pod(name, **claimed(name))
            await asyncio.sleep(2)
            text = "3 node(s) didn't find available persistent volumes to bind"
            assert text in cluster.condition("a")["message"]
            cluster.client.put(VOLUMES, {"metadata": {"name": "disk"}, "spec": spec, "status": {"phase": "Available"}})
            await asyncio.sleep(5)
            disk = cluster.client.read(VOLUMES, "disk")
            assert disk is not None
            winner = disk["spec"]["claimRef"]["name"]
            assert cluster.where(winner) == ""
            bind(cluster, winner, "disk")
            await asyncio.sleep(3)
            assert cluster.where(winner) == "n2"
            assert text in cluster.condition("b" if winner == "a" else "a")["message"]

    run_virtual(main())


def test_selected_node_is_annotated_and_the_pod_waits_for_provisioning() -> None:
    async def main() -> None:
        cluster = Cluster()
        for name in ("n1", "n2"):
            cluster.node(name, cpu="1")
        storage(cluster, "example.com/disks")
        cluster.client.put(CLAIMS, {"metadata": {"name": "data", "namespace": NAMESPACE}, "spec": CLAIM})
        async with cluster.running():
            await cluster.pod("a", **claimed("data"), requests={"cpu": "1"})
            await asyncio.sleep(1)
            claim = cluster.client.read(CLAIMS, "data", NAMESPACE)
            assert claim is not None
            node = claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"]
            await cluster.pod("b", requests={"cpu": "1"})
            await asyncio.sleep(2)
            assert (cluster.where("a"), cluster.where("b")) == ("", "n2" if node == "n1" else "n1")
            cluster.client.put(VOLUMES, {"metadata": {"name": "made"}, "spec": {}})
            bind(cluster, "data", "made")
            await asyncio.sleep(2)
            assert cluster.where("a") == node

    run_virtual(main())


def test_pod_waits_for_its_read_write_once_pod_claim() -> None:
    async def main() -> None:
        cluster = Cluster()
        cluster.node("n1")
        async with cluster.running():
            for name in ("a", "b"):
                await cluster.pod(name, **claimed("alone"))
            await asyncio.sleep(2)
            assert 'persistentvolumeclaim "alone" not found' in cluster.condition("a")["message"]
            cluster.client.put(VOLUMES, {"metadata": {"name": "disk"}, "spec": {}})
            claim = {"accessModes": ["ReadWriteOncePod"], "volumeName": "disk"}
            meta = {"name": "alone", "namespace": NAMESPACE}
            cluster.client.put(CLAIMS, {"metadata": meta, "spec": claim, "status": {"phase": "Bound"}})
            await asyncio.sleep(12)
            assert sorted(cluster.where(n) for n in "ab") == ["", "n1"]

    run_virtual(main())


def test_kinds_missing_from_an_older_api_server_do_not_block_scheduling() -> None:
    class Older(FakeClient):
        async def list(self, resource: Any, *args: Any, **more: Any) -> Any:
            if resource in (POD_GROUPS, CLAIMS):
                raise not_found(resource.plural, resource.group, "")
            return await super().list(resource, *args, **more)

    async def main() -> None:
        cluster = Cluster()
        cluster.client = Older(cluster.clock)
        context = ControllerContext(
            cluster.client, Informers(cluster.client), clock=cluster.clock, rng=random.Random(1)
        )
        cluster.informers, cluster.scheduler = context.informers, Scheduler(context)
        cluster.node("n1")
        async with cluster.running():
            await cluster.pod("a")
            await asyncio.sleep(SYNC_TIMEOUT + 1)
            assert cluster.where("a") == "n1"

    run_virtual(main())
