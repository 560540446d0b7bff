"""A stale cache or a failed read never costs data: each test freezes the informers, and then reconciles one key."""

from __future__ import annotations

import pytest

from kybern.api import errors, resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PROVISIONED_BY, VOLUME_NODE
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS as CLAIMS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES as VOLUMES
from kybern.api.kinds.storage import CSI_DRIVERS, VOLUME_ATTACHMENTS
from kybern.api.wellknown import LABEL_HOSTNAME
from kybern.client.informer import Informer
from kybern.clock import run_virtual
from kybern.key import Key
from master.controllers.storage.attach_detach import AttachDetachController
from master.controllers.storage.persistent_volumes import PersistentVolumeController
from master.controllers.storage.protection import ClaimProtectionController
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.storage.claims import on_driver, phase, user
from tests.unit.master.controllers.storage.stale_caches import (
    CLAIM_REF,
    DISK,
    frozen,
    put_claim,
    put_provisioned,
    stored,
)


@pytest.mark.parametrize("exists", [True, False])
def test_volume_is_released_only_after_a_live_read_misses_its_claim(exists: bool) -> None:
    async def scenario() -> None:
        world = World()
        put_provisioned(world, "Bound")
        async with frozen(world, PersistentVolumeController) as controller:
            if exists:
                put_claim(world, volumeName="disk")
            world.client.fail_next("get", errors.unavailable("no leader"))
            with pytest.raises(StatusError, match="no leader"):
                await controller.reconcile(DISK)
            assert phase(world, VOLUMES, "disk") == "Bound"
            await controller.reconcile(DISK)
            assert phase(world, VOLUMES, "disk") == ("Bound" if exists else "Released")

    run_virtual(scenario())


def test_late_change_to_retain_prevents_the_deletion() -> None:
    async def scenario() -> None:
        world = World()
        put_provisioned(world, "Released")
        async with frozen(world, PersistentVolumeController) as controller:
            await world.client.patch(VOLUMES, "disk", {"spec": {"persistentVolumeReclaimPolicy": "Retain"}})
            with pytest.raises(StatusError) as refused:
                await controller.reconcile(DISK)
            assert refused.value.reason == Reason.CONFLICT
            assert "deletionTimestamp" not in stored(world)["metadata"]

    run_virtual(scenario())


def test_finalizer_stays_for_a_node_that_is_missing_only_from_the_cache() -> None:
    async def scenario() -> None:
        world = World()
        put_provisioned(world, "Released")
        await world.client.delete(VOLUMES, "disk")
        async with frozen(world, PersistentVolumeController) as controller:
            world.add_node("n1")
            world.client.fail_next("get", errors.unavailable("no leader"))
            with pytest.raises(StatusError, match="no leader"):
                await controller.reconcile(DISK)
            await controller.reconcile(DISK)
            assert stored(world)["metadata"]["finalizers"] == [LOCAL_FINALIZER]
            await world.client.delete(resources.NODES, "n1")
            await controller.reconcile(DISK)
            assert not world.client.all(VOLUMES)

    run_virtual(scenario())


def test_volume_without_the_finalizer_gets_it_before_it_is_deleted() -> None:
    async def scenario() -> None:
        world = World()
        put_provisioned(world, "Released", finalizer=False)
        async with frozen(world, PersistentVolumeController) as controller:
            await controller.reconcile(DISK)
            assert stored(world)["metadata"]["finalizers"] == [LOCAL_FINALIZER]
            assert "deletionTimestamp" not in stored(world)["metadata"]

    run_virtual(scenario())


def test_volume_that_names_a_hostname_label_is_annotated_with_its_node_before_it_is_deleted() -> None:
    async def scenario() -> None:
        world = World()
        world.add_node("n1", labels={LABEL_HOSTNAME: "alias"})
        put_provisioned(world, "Released", host="alias")
        async with frozen(world, PersistentVolumeController) as controller:
            await controller.reconcile(DISK)
            assert stored(world)["metadata"]["annotations"][VOLUME_NODE] == "n1"
            assert "deletionTimestamp" not in stored(world)["metadata"]

    run_virtual(scenario())


@pytest.mark.parametrize("provisioned", [True, False])
def test_volume_that_lost_its_claim_to_another_is_released_only_if_it_was_provisioned(provisioned: bool) -> None:
    async def scenario() -> None:
        world = World()
        put_claim(world, volumeName="winner")
        put_provisioned(world, "Bound")
        if not provisioned:
            await world.client.patch(VOLUMES, "disk", {"metadata": {"annotations": {PROVISIONED_BY: None}}})
        async with frozen(world, PersistentVolumeController) as controller:
            await controller.reconcile(DISK)
            assert phase(world, VOLUMES, "disk") == ("Released" if provisioned else "Bound")
            reservation = CLAIM_REF if provisioned else {"namespace": NAMESPACE, "name": "data"}
            assert stored(world)["spec"]["claimRef"] == reservation

    run_virtual(scenario())


def test_claim_protection_finds_a_pod_that_is_missing_from_the_cache() -> None:
    async def scenario() -> None:
        world = World()
        put_claim(world)
        await world.client.delete(CLAIMS, "data", NAMESPACE)
        async with frozen(world, ClaimProtectionController) as controller:
            await world.client.create(resources.PODS, user("p", "n1"), NAMESPACE)
            await controller.reconcile(Key(NAMESPACE, "data"))
            assert world.client.all(CLAIMS)
            await world.client.delete(resources.PODS, "p", NAMESPACE, grace_seconds=0)
            await controller.reconcile(Key(NAMESPACE, "data"))
            assert not world.client.all(CLAIMS)

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("mode", "attach_required", "attachments"),
    [("ReadWriteOnce", True, 1), ("ReadWriteMany", True, 2), ("ReadWriteMany", False, 0)],
)
def test_multi_attach_is_decided_before_the_cache_shows_the_first_attachment(
    mode: str, attach_required: bool, attachments: int
) -> None:
    async def scenario() -> None:
        world = World()
        driver = {"metadata": {"name": "csi.example.com"}, "spec": {"attachRequired": attach_required}}
        world.client.put(CSI_DRIVERS, driver)
        disk = on_driver("disk", "1Gi")
        disk["spec"] |= {"accessModes": [mode], "claimRef": CLAIM_REF}
        world.client.put(VOLUMES, disk)
        put_claim(world, volumeName="disk")
        for node in ("n1", "n2"):
            await world.client.create(resources.PODS, user(f"on-{node}", node), NAMESPACE)
        async with frozen(world, AttachDetachController) as controller:
            for node in ("n1", "n2", "n1"):
                await controller.reconcile(Key("", node))
            assert len(world.client.all(VOLUME_ATTACHMENTS)) == attachments

    run_virtual(scenario())


def test_claim_protection_reads_only_the_pods_of_the_claim(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        world = World()
        put_claim(world)
        await world.client.create(resources.PODS, user("p", "n1"), NAMESPACE)
        await world.client.delete(CLAIMS, "data", NAMESPACE)
        async with frozen(world, ClaimProtectionController) as controller:
            monkeypatch.delattr(Informer, "all")
            await controller.reconcile(Key(NAMESPACE, "data"))
            assert world.client.all(CLAIMS)

    run_virtual(scenario())
