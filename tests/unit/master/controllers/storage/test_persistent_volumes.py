"""Claims get volumes, and budgets and quotas are counted, in a cluster on virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

from kybern.api import resources
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PROVISIONER
from kybern.api.kinds.policy import POD_DISRUPTION_BUDGETS
from kybern.api.kinds.storage import CSI_DRIVERS, STORAGE_CLASSES, VOLUME_ATTACHMENTS
from kybern.api.types import ObjectMeta
from kybern.clock import run_virtual
from master.controllers.storage.persistent_volumes import SELECTED_NODE, Item, find_best_match
from tests.unit.master.cluster import NAMESPACE, World, deployment
from tests.unit.master.controllers.storage.claims import claim, on_driver, phase, user, volume


def test_claim_binds_the_smallest_matching_volume_and_releases_it() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            for name, size in (("small", "1Gi"), ("right", "5Gi"), ("large", "10Gi")):
                await world.client.create(PERSISTENT_VOLUMES, volume(name, size))
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim("data", "3Gi"), NAMESPACE)
            await world.until(lambda: phase(world, PERSISTENT_VOLUME_CLAIMS, "data", NAMESPACE) == "Bound")
            pvc = world.client.read(PERSISTENT_VOLUME_CLAIMS, "data", NAMESPACE) or {}
            assert (pvc["spec"]["volumeName"], pvc["status"]["capacity"]) == ("right", {"storage": "5Gi"})
            await world.until(lambda: phase(world, PERSISTENT_VOLUMES, "right") == "Bound")
            await world.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", NAMESPACE)
            await world.until(lambda: phase(world, PERSISTENT_VOLUMES, "right") == "Released")
            assert phase(world, PERSISTENT_VOLUMES, "small") == "Available"

    run_virtual(scenario())


def test_volume_is_provisioned_on_the_node_of_its_first_consumer() -> None:
    async def scenario() -> None:
        world = World()
        kind = {
            "metadata": {"name": "local"}, "provisioner": PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer",
            "reclaimPolicy": "Delete",
        }  # fmt: skip
        async with world.running():
            await world.client.create(STORAGE_CLASSES, kind)
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim("data", storageClassName="local"), NAMESPACE)
            await world.until(lambda: bool(world.events("WaitForFirstConsumer")))
            assert world.client.all(PERSISTENT_VOLUMES) == []
            chosen = {"metadata": {"annotations": {SELECTED_NODE: "n2"}}}
            await world.client.patch(PERSISTENT_VOLUME_CLAIMS, "data", chosen, NAMESPACE)
            await world.until(lambda: phase(world, PERSISTENT_VOLUME_CLAIMS, "data", NAMESPACE) == "Bound")
            (pv,) = world.client.all(PERSISTENT_VOLUMES)
            assert "'n2'" in str(pv["spec"]["nodeAffinity"])
            assert pv["spec"].keys() & {"local", "hostPath"} == {"local"}
            await world.client.delete(PERSISTENT_VOLUME_CLAIMS, "data", NAMESPACE)

            def deleted() -> dict[str, Any]:
                return next(
                    (v for v in world.client.all(PERSISTENT_VOLUMES) if "deletionTimestamp" in v["metadata"]), {}
                )

            # Its object stays until its node has removed the directory, or is none any more.
            await world.until(lambda: bool(deleted()))
            assert deleted()["metadata"]["finalizers"] == [LOCAL_FINALIZER]
            await world.client.delete(resources.NODES, "n2")
            await world.client.patch(PERSISTENT_VOLUMES, pv["metadata"]["name"], {"metadata": {"labels": {"a": "b"}}})
            await world.until(lambda: world.client.all(PERSISTENT_VOLUMES) == [])

    run_virtual(scenario())


def test_prebound_volume_binds_no_other_claim() -> None:
    kept = Item(
        metadata=ObjectMeta(name="v"), spec={**volume("v", "1Gi")["spec"], "claimRef": {"namespace": "a", "name": "x"}}
    )
    mine, other = (Item(metadata=ObjectMeta(name=n, namespace="a"), spec=claim(n)["spec"]) for n in ("x", "y"))
    assert find_best_match(mine, [kept], waits=True) is kept
    assert find_best_match(other, [kept], waits=False) is None


def test_pdb_and_resource_quota_status() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            await world.client.create(resources.DEPLOYMENTS, deployment("web", replicas=3), NAMESPACE)
            budget = {"metadata": {"name": "b", "generation": 1},
                      "spec": {"minAvailable": "50%", "selector": {"matchLabels": {"app": "web"}}}}  # fmt: skip
            await world.client.create(POD_DISRUPTION_BUDGETS, budget, NAMESPACE)
            quota = {"metadata": {"name": "q"}, "spec": {"hard": {"pods": "10"}}}
            await world.client.create(RESOURCE_QUOTAS, quota, NAMESPACE)
            expected_status = {"expectedPods": 3, "desiredHealthy": 2, "currentHealthy": 3, "disruptionsAllowed": 1}

            def counted() -> bool:
                pdb = world.client.read(POD_DISRUPTION_BUDGETS, "b", NAMESPACE) or {}
                return expected_status.items() <= (pdb.get("status") or {}).items()

            await world.until(counted)
            await world.until(lambda: "'used': {'pods': '3'}" in str(world.client.all(RESOURCE_QUOTAS)))

    run_virtual(scenario())


def test_a_volume_is_attached_while_pods_of_the_node_have_it() -> None:
    async def scenario() -> None:
        world = World(start=10.0, stop=5.0)

        def attached() -> dict[str, str]:
            """Volumes by node."""
            specs = [a["spec"] for a in world.client.all(VOLUME_ATTACHMENTS)]
            assert {s["attacher"] for s in specs} <= {"csi.example.com"}
            return {s["nodeName"]: s["source"]["persistentVolumeName"] for s in specs}

        async with world.running():
            # A driver that attaches, and one that says that it does not.
            await world.client.create(
                CSI_DRIVERS, {"metadata": {"name": "shared.example.com"}, "spec": {"attachRequired": False}}
            )
            for pv in (on_driver("disk", "1Gi"), on_driver("share", "9Gi", "shared.example.com")):
                await world.client.create(PERSISTENT_VOLUMES, pv)
            for name, size in (("data", "1Gi"), ("files", "9Gi")):
                await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim(name, size), NAMESPACE)
            await world.client.create(resources.PODS, user("first", "n1"), NAMESPACE)
            await world.client.create(resources.PODS, user("other", "n2", "files"), NAMESPACE)
            await world.until(lambda: attached() == {"n1": "disk"})
            assert not world.ready()
            await world.client.create(resources.PODS, user("second", "n1"), NAMESPACE)
            await world.until(lambda: len(world.ready()) == 3)
            # The driver has attached it; nothing more is to be said.
            (pv,) = world.client.all(VOLUME_ATTACHMENTS)
            done = {"status": {"attached": True}}
            await world.client.patch(VOLUME_ATTACHMENTS, pv["metadata"]["name"], done, subresource="status")
            await asyncio.sleep(1)
            written = len([c for c in world.client.calls if c.resource == VOLUME_ATTACHMENTS])
            await asyncio.sleep(600)
            assert len([c for c in world.client.calls if c.resource == VOLUME_ATTACHMENTS]) == written
            await world.client.delete(resources.PODS, "first", NAMESPACE)
            await world.until(lambda: world.client.read(resources.PODS, "first", NAMESPACE) is None)
            await world.client.delete(resources.PODS, "second", NAMESPACE)
            while world.client.read(resources.PODS, "second", NAMESPACE) is not None:
                # Until its object is gone, its node may have it mounted.
                assert attached() == {"n1": "disk"}
                await asyncio.sleep(0.1)
            await world.until(lambda: attached() == {})

    run_virtual(scenario())


def test_read_write_once_volume_is_never_multi_attached() -> None:
    async def scenario() -> None:
        world = World()

        def nodes() -> list[str]:
            return [each["spec"]["nodeName"] for each in world.client.all(VOLUME_ATTACHMENTS)]

        async with world.running():
            for node in ("n1", "n2"):
                await world.client.create(resources.PODS, user(node, node), NAMESPACE)
            await world.client.create(PERSISTENT_VOLUMES, on_driver("disk", "1Gi"))
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim("data"), NAMESPACE)
            await world.until(lambda: bool(world.events("FailedAttachVolume")))
            (first,) = nodes()
            await world.client.delete(resources.PODS, first, NAMESPACE)
            await world.until(lambda: set(nodes()) == {"n1", "n2"} - {first})

    run_virtual(scenario())


def test_local_volume_expands_and_refuses_block_mode_and_clones() -> None:
    async def scenario() -> None:
        world = World()
        clone = {"dataSource": {"kind": "PersistentVolumeClaim", "name": "data"}}
        wishes: dict[str, dict[str, Any]] = {"data": {}, "raw": {"volumeMode": "Block"}, "copy": clone}
        async with world.running():
            await world.client.create(STORAGE_CLASSES, {"metadata": {"name": "now"}, "provisioner": PROVISIONER})
            await asyncio.sleep(5)
            for name, wish in wishes.items():
                await world.client.create(
                    PERSISTENT_VOLUME_CLAIMS, claim(name, storageClassName="now", **wish), NAMESPACE
                )
            await world.until(lambda: phase(world, PERSISTENT_VOLUME_CLAIMS, "data", NAMESPACE) == "Bound")
            more = {"spec": {"resources": {"requests": {"storage": "2Gi"}}}}
            await world.client.patch(PERSISTENT_VOLUME_CLAIMS, "data", more, NAMESPACE)
            await world.until(
                lambda: "'capacity': {'storage': '2Gi'}" in str(world.client.all(PERSISTENT_VOLUME_CLAIMS))
            )
            assert (len(world.client.all(PERSISTENT_VOLUMES)), len(world.events("ProvisioningFailed"))) == (1, 2)

    run_virtual(scenario())


def test_volume_is_released_when_its_node_is_deleted() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            await world.client.create(PERSISTENT_VOLUMES, on_driver("disk", "1Gi"))
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim("data"), NAMESPACE)
            await world.client.create(resources.PODS, user("p", "n1"), NAMESPACE)
            await world.until(lambda: len(world.client.all(VOLUME_ATTACHMENTS)) == 1)
            world.agents.down.add("n1")
            await world.client.delete(resources.NODES, "n1")
            await world.until(lambda: world.client.all(VOLUME_ATTACHMENTS) == [])
            assert world.client.read(resources.PODS, "p", NAMESPACE) is None

    run_virtual(scenario())


def test_a_claim_without_a_class_gets_the_default_that_comes_later() -> None:
    async def scenario() -> None:
        world = World()

        def class_of(name: str) -> Any:
            return (world.client.read(PERSISTENT_VOLUME_CLAIMS, name, NAMESPACE) or {})["spec"].get("storageClassName")

        async with world.running():
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim("any"), NAMESPACE)
            await world.client.create(PERSISTENT_VOLUME_CLAIMS, claim("none", storageClassName=""), NAMESPACE)
            await world.until(lambda: len(world.events("FailedBinding")) == 2)
            marked = {"storageclass.beta.kubernetes.io/is-default-class": "true"}
            kind = {"metadata": {"name": "late", "annotations": marked}, "provisioner": "example.com/disks"}
            await world.client.create(STORAGE_CLASSES, kind)
            await world.until(lambda: class_of("any") == "late")
            assert class_of("none") == ""

    run_virtual(scenario())
