"""The binder's rules, as those of Kubernetes' PersistentVolume controller, on virtual time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.helpers.volume_binding import BIND_COMPLETED, BOUND_BY_CONTROLLER, unique_name
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS as CLAIMS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES as VOLUMES
from kybern.api.kinds.core.volumes import PROVISIONER, SELECTED_NODE, VOLUME_NODE
from kybern.api.kinds.storage import STORAGE_CLASSES, VOLUME_ATTACHMENTS
from kybern.clock import run_virtual
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.claims import claim, on_driver, phase, user, volume

# What differs from a volume that fits, and whether it binds: found by the controller, named by the claim, reserved by
# the volume, and both named and reserved.
DIFFERENCES: dict[str, tuple[dict[str, Any], list[bool]]] = {
    "nothing": ({}, [True, True, True, True]),
    "size": ({"capacity": {"storage": "1Mi"}}, [False, False, False, True]),
    "class": ({"storageClassName": "gold"}, [False, False, True, True]),
    "modes": ({"accessModes": ["ReadOnlyMany"]}, [False, False, False, True]),
    "volume-mode": ({"volumeMode": "Block"}, [False, False, False, True]),
    "attributes": ({"volumeAttributesClassName": "fast"}, [False, False, False, True]),
    "labels": ({}, [False, True, True, True]),
}
WAYS = ("found", "named", "reserved", "both")


@pytest.mark.parametrize("difference", DIFFERENCES)
def test_which_volumes_are_bound(difference: str) -> None:
    async def scenario() -> None:
        world = World()
        changed, expected = DIFFERENCES[difference]
        async with world.running():
            for way in WAYS:
                pv = volume(way, "1Gi")
                pv["metadata"]["labels"] = {} if difference == "labels" else {"for": way}
                pv["spec"] |= changed
                if way in ("reserved", "both"):
                    pv["spec"]["claimRef"] = {"namespace": NAMESPACE, "name": way}
                pvc = claim(way, selector={"matchLabels": {"for": way}})
                if way in ("named", "both"):
                    pvc["spec"]["volumeName"] = way
                    # A user can write this; it must not skip the checks.
                    pvc["metadata"]["annotations"] = {BIND_COMPLETED: "yes"}
                await world.client.create(CLAIMS, pvc, NAMESPACE)
                await asyncio.sleep(1)
                await world.client.create(VOLUMES, pv)
            await asyncio.sleep(10)
            assert [phase(world, CLAIMS, way, NAMESPACE) == "Bound" for way in WAYS] == expected
            assert bool(world.events("VolumeMismatch")) == (not expected[1])

    run_virtual(scenario())


def test_a_claim_stays_lost_until_its_volume_is_back() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            await world.client.create(VOLUMES, volume("disk", "1Gi"))
            await world.client.create(CLAIMS, claim("data"), NAMESPACE)
            await world.until(lambda: phase(world, CLAIMS, "data", NAMESPACE) == "Bound")
            await asyncio.sleep(5)
            await world.client.delete(VOLUMES, "disk")
            await world.client.patch(VOLUMES, "disk", {"metadata": {"finalizers": None}})
            await asyncio.sleep(30)
            assert phase(world, CLAIMS, "data", NAMESPACE) == "Lost"
            await world.client.create(VOLUMES, volume("disk", "1Gi"))
            await world.until(lambda: phase(world, CLAIMS, "data", NAMESPACE) == "Bound")
            other = {"spec": {"claimRef": {"name": "other", "uid": None}}}
            await world.client.patch(VOLUMES, "disk", other)
            await world.until(lambda: phase(world, CLAIMS, "data", NAMESPACE) == "Lost")

    run_virtual(scenario())


def test_second_volume_for_one_claim_is_released() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            await world.client.create(VOLUMES, volume("first", "1Gi"))
            await world.client.create(CLAIMS, claim("data"), NAMESPACE)
            await world.until(lambda: phase(world, VOLUMES, "first") == "Bound")
            second = volume("second", "1Gi")
            second["spec"]["claimRef"] = (world.client.read(VOLUMES, "first") or {})["spec"]["claimRef"]
            second["metadata"]["annotations"] = {BOUND_BY_CONTROLLER: "yes"}
            await world.client.create(VOLUMES, second)
            await world.until(lambda: phase(world, VOLUMES, "second") == "Available")

    run_virtual(scenario())


async def provisioned(world: World, **kind: Any) -> dict[str, Any]:
    await world.client.create(STORAGE_CLASSES, {"metadata": {"name": "now"}, "provisioner": PROVISIONER, **kind})
    await world.client.create(CLAIMS, claim("data", storageClassName="now"), NAMESPACE)
    await world.until(lambda: phase(world, CLAIMS, "data", NAMESPACE) == "Bound")
    (pv,) = world.client.all(VOLUMES)
    return pv


def test_a_volume_is_provisioned_within_its_topology_and_goes_after_its_node() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            labels = {"disk": "yes", "kubernetes.io/hostname": "alias"}
            await world.client.patch(resources.NODES, "n2", {"metadata": {"labels": labels}})
            topology = [{"matchLabelExpressions": [{"key": "disk", "values": ["yes"]}]}]
            pv = await provisioned(world, allowedTopologies=topology)
            assert pv["metadata"]["annotations"][VOLUME_NODE] == "n2"
            await world.client.delete(CLAIMS, "data", NAMESPACE)
            await asyncio.sleep(30)
            assert world.client.all(VOLUMES)
            world.agents.down.add("n2")
            await world.client.delete(resources.NODES, "n2")
            await world.until(lambda: not world.client.all(VOLUMES), within=10)

    run_virtual(scenario())


def test_no_directory_is_provisioned_for_a_selector_or_on_a_missing_node() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            kind = {"provisioner": PROVISIONER, "volumeBindingMode": "WaitForFirstConsumer"}
            await world.client.create(STORAGE_CLASSES, {"metadata": {"name": "late"}, **kind})
            picky = claim("picky", storageClassName="late", selector={"matchLabels": {"backup": "monday"}})
            for pvc, node in ((picky, "n1"), (claim("data", storageClassName="late"), "gone")):
                pvc["metadata"]["annotations"] = {SELECTED_NODE: node}
                await world.client.create(CLAIMS, pvc, NAMESPACE)
            await asyncio.sleep(10)
            assert not world.client.all(VOLUMES)
            assert not (world.client.read(CLAIMS, "data", NAMESPACE) or {})["metadata"].get("annotations")

    run_virtual(scenario())


def test_a_released_volume_is_kept_while_a_static_one_names_its_directory() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            pv = await provisioned(world)
            static = volume("static", "1Gi")
            static["spec"]["hostPath"]["path"] = pv["spec"]["local"]["path"]
            await world.client.create(VOLUMES, static)
            await world.client.delete(CLAIMS, "data", NAMESPACE)
            await asyncio.sleep(200)
            assert "deletionTimestamp" not in str(world.client.all(VOLUMES))
            await world.client.delete(VOLUMES, "static")
            await asyncio.sleep(100)
            assert "deletionTimestamp" in str(world.client.all(VOLUMES))

    run_virtual(scenario())


def test_a_disk_is_attached_for_its_own_claim_only_and_once_under_any_name() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            for name in ("disk", "alias"):
                pv = on_driver(name, "1Gi")
                pv["spec"]["csi"]["volumeHandle"] = "one"
                await world.client.create(VOLUMES, pv)
                await world.client.create(CLAIMS, claim(name, volumeName=name), NAMESPACE)
            await asyncio.sleep(5)
            await world.client.create(CLAIMS, claim("stranger", volumeName="disk"), NAMESPACE)
            await world.client.create(resources.PODS, user("stranger", "n2", "stranger"), NAMESPACE)
            await asyncio.sleep(10)
            assert not world.client.all(VOLUME_ATTACHMENTS)
            for node, name in (("n1", "disk"), ("n2", "alias")):
                await world.client.create(resources.PODS, user(name, node, name), NAMESPACE)
            await asyncio.sleep(10)
            assert len(world.client.all(VOLUME_ATTACHMENTS)) == 1

    run_virtual(scenario())


@pytest.mark.parametrize("end", ["unmounted", "silent", "fenced"])
def test_a_volume_is_not_detached_while_its_node_has_it_mounted(end: str) -> None:
    async def scenario() -> None:
        world = World()

        async def report(names: list[str]) -> None:
            await world.client.patch(resources.NODES, "n1", {"status": {"volumesInUse": names}}, subresource="status")

        async with world.running():
            await world.client.create(VOLUMES, on_driver("disk", "1Gi"))
            await world.client.create(CLAIMS, claim("data"), NAMESPACE)
            await world.client.create(resources.PODS, user("p", "n1"), NAMESPACE)
            await world.until(lambda: bool(world.client.all(VOLUME_ATTACHMENTS)))
            await report([unique_name("csi.example.com", "disk")])
            await world.client.delete(resources.PODS, "p", NAMESPACE, grace_seconds=0)
            if end != "unmounted":
                world.agents.down.add("n1")
            await asyncio.sleep(100)
            assert world.client.all(VOLUME_ATTACHMENTS)
            if end == "unmounted":
                await report([])
            elif end == "fenced":
                taint = {"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}
                await world.client.patch(resources.NODES, "n1", {"spec": {"taints": [taint]}})
            await world.until(lambda: not world.client.all(VOLUME_ATTACHMENTS), within=300 if end == "silent" else 10)

    run_virtual(scenario())
