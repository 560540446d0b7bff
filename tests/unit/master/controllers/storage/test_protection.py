"""What keeps claims, volumes and VolumeAttributesClasses from being deleted."""

from __future__ import annotations

import msgspec
import pytest

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PROVISIONED_BY
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS as CLAIMS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES as VOLUMES
from kybern.api.kinds.storage import VOLUME_ATTRIBUTES_CLASSES
from kybern.api.resources import Resource
from kybern.api.types import Object, Pod
from kybern.clock import run_virtual
from kybern.document import Document
from kybern.key import Key
from master.controllers.storage.persistent_volumes import PersistentVolumeController
from master.controllers.storage.protection import AttributesClassProtectionController, VolumeProtectionController, uses
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.stale_caches import DISK, frozen, put_claim, put_provisioned, stored

DELETED = {"deletionTimestamp": "2026-01-01T00:00:00Z"}
PROTECTION = "kubernetes.io/pv-protection"
NAMED: Document = {"persistentVolumeClaim": {"claimName": "p-v"}}
EPHEMERAL: Document = {"ephemeral": {}}
SHUT_DOWN = {**DELETED, "deletionGracePeriodSeconds": 0}


@pytest.mark.parametrize(
    ("source", "metadata", "node", "phase", "used"),
    [
        (NAMED, {"uid": "other"}, "n1", "Pending", True),
        (NAMED, SHUT_DOWN, "n1", "Running", True),
        (NAMED, {}, "", "Pending", False),
        (NAMED, {}, "n1", "Failed", False),
        (NAMED, {"namespace": "shop"}, "n1", "Running", False),
        (EPHEMERAL, {}, "n1", "Running", True),
        (EPHEMERAL, {**DELETED, "deletionGracePeriodSeconds": 1}, "n1", "Running", True),
        (EPHEMERAL, SHUT_DOWN, "n1", "Running", False),
        (EPHEMERAL, {"uid": "other"}, "n1", "Running", False),
    ],
)
def test_pods_that_protect_a_claim(source: Document, metadata: Document, node: str, phase: str, used: bool) -> None:
    owner = {"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "p", "controller": True}
    claim = {"metadata": {"name": "p-v", "namespace": NAMESPACE, "ownerReferences": [owner]}}
    pod = {
        "metadata": {"name": "p", "namespace": NAMESPACE, "uid": "p", **metadata},
        "spec": {"nodeName": node, "volumes": [{"name": "v", **source}]},
        "status": {"phase": phase},
    }
    assert uses(msgspec.convert(pod, Pod), msgspec.convert(claim, Object)) is used


@pytest.mark.parametrize(
    ("metadata", "phase", "finalizers"),
    [
        ({"finalizers": ["a"]}, "Available", ["a", PROTECTION]),
        ({"finalizers": [PROTECTION]}, "Available", [PROTECTION]),
        ({**DELETED, "finalizers": ["a"]}, "Bound", ["a"]),
        ({**DELETED, "finalizers": ["a", PROTECTION]}, "Bound", ["a", PROTECTION]),
        ({**DELETED, "finalizers": ["a", PROTECTION]}, "Released", ["a"]),
    ],
)
def test_volume_protection_finalizer(metadata: Document, phase: str, finalizers: list[str]) -> None:
    async def scenario() -> None:
        world = World()
        world.client.put(VOLUMES, {"metadata": {"name": "disk", **metadata}, "status": {"phase": phase}})
        async with frozen(world, VolumeProtectionController) as controller:
            await controller.reconcile(DISK)
        assert stored(world)["metadata"]["finalizers"] == finalizers

    run_virtual(scenario())


def test_protection_stays_on_a_volume_that_was_bound_meanwhile() -> None:
    async def scenario() -> None:
        world = World()
        document = {"metadata": {"name": "disk", **DELETED, "finalizers": [PROTECTION]}}
        world.client.put(VOLUMES, document)
        async with frozen(world, VolumeProtectionController) as controller:
            world.client.fail_next("patch", errors.not_found("persistentvolumes", "", "disk"))
            await controller.reconcile(DISK)
            world.client.put(VOLUMES, {**document, "status": {"phase": "Bound"}})
            with pytest.raises(StatusError):
                await controller.reconcile(DISK)
        assert stored(world)["metadata"]["finalizers"] == [PROTECTION]

    run_virtual(scenario())


@pytest.mark.parametrize(("user", "named"), [(CLAIMS, "fast"), (VOLUMES, "fast"), (VOLUMES, "slow")])
def test_a_volume_attributes_class_stays_while_it_is_named(user: Resource, named: str) -> None:
    async def scenario() -> None:
        world = World()
        metadata = {"name": "fast", **DELETED, "finalizers": ["kubernetes.io/vac-protection"]}
        world.client.put(VOLUME_ATTRIBUTES_CLASSES, {"metadata": metadata})
        world.client.put(user, {"metadata": {"name": "a"}, "spec": {"volumeAttributesClassName": named}})
        async with frozen(world, AttributesClassProtectionController) as controller:
            await controller.reconcile(Key("", "fast"))
        assert bool(world.client.all(VOLUME_ATTRIBUTES_CLASSES)) is (named == "fast")

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("change", "other_path", "deleted"),
    [
        ({}, "/disk2", True),
        ({}, "/disk", False),
        ({}, "/disk/db", False),
        ({"spec": {"persistentVolumeReclaimPolicy": "Retain"}}, "/disk2", False),
        ({"spec": {"claimRef": {"uid": None}}}, "/disk2", False),
        ({"metadata": {"annotations": {PROVISIONED_BY: "example.com/a"}}}, "/disk2", False),
    ],
)
def test_a_released_volume_is_deleted_only_if_its_data_may_go(change: Document, other_path: str, deleted: bool) -> None:
    async def scenario() -> None:
        world = World()
        put_provisioned(world, "Released")
        await world.client.patch(VOLUMES, "disk", change)
        world.client.put(VOLUMES, {"metadata": {"name": "other"}, "spec": {"hostPath": {"path": other_path}}})
        async with frozen(world, PersistentVolumeController) as controller:
            await controller.reconcile(DISK)
        assert ("deletionTimestamp" in stored(world)["metadata"]) is deleted

    run_virtual(scenario())


@pytest.mark.parametrize(("bound_to", "policy"), [("disk", "Delete"), ("", "Delete"), ("winner", "Retain")])
def test_a_volume_whose_claim_exists_is_not_released(bound_to: str, policy: str) -> None:
    async def scenario() -> None:
        world = World()
        put_claim(world, volumeName=bound_to)
        put_provisioned(world, "Bound")
        await world.client.patch(VOLUMES, "disk", {"spec": {"persistentVolumeReclaimPolicy": policy}})
        async with frozen(world, PersistentVolumeController) as controller:
            await controller.reconcile(DISK)
        assert stored(world)["status"]["phase"] == "Bound"
        assert "deletionTimestamp" not in stored(world)["metadata"]

    run_virtual(scenario())


def test_the_volume_of_a_deleted_node_keeps_the_finalizers_of_others() -> None:
    async def scenario() -> None:
        world = World()
        put_provisioned(world, "Released")
        await world.client.patch(VOLUMES, "disk", {"metadata": {**DELETED, "finalizers": [LOCAL_FINALIZER, "a"]}})
        async with frozen(world, PersistentVolumeController) as controller:
            await controller.reconcile(DISK)
        assert stored(world)["metadata"]["finalizers"] == ["a"]

    run_virtual(scenario())
