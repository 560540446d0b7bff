"""Backups, restores and conversions of replicated volumes, on a fake DRBD."""

from pathlib import Path

from kybern.api.helpers.volume_binding import path_in
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records import record_json, replication
from kybern.api.records.backups import volume_transfers
from kybern.config.models import Cluster
from tests.unit.master.cluster import NAMESPACE
from tests.unit.master.controllers.backups.replicating import database, record
from tests.unit.master.controllers.backups.rig import CLAIM, Step
from tests.virtual_time import virtual


async def convert(rig):
    return await rig.run("convert", storage_class="replicated")


@virtual
async def test_a_converted_claim_has_its_data_and_is_restored_in_place_or_as_a_replicated_copy():
    async with database() as rig:
        assert (await convert(rig)).phase == "Succeeded"
        assert record(rig).whole is True
        assert rig.data() == "rows"
        assert len(rig.disks["n1"]) == 1
        await rig.runs_on(record(rig).primary)
        assert (await convert(rig)).message == "is replicated already"
        assert "follows its pods" in (await rig.run("move", node=record(rig).peer)).message

        assert (await rig.run("backup")).phase == "Succeeded"
        assert "class=replicated" in rig.steps(Step.BACK_UP)[-1].tags
        rig.write("later")
        assert (await rig.run("restore", overwrite=True)).phase == "Succeeded"
        assert record(rig).whole is True
        assert rig.data() == "rows"
        assert len(rig.disks["n1"]) == 1

        copy = volume_transfers.new_claim("copy", "1Gi", "replicated")
        request = record_json.encode(volume_transfers.Request("1", "restore", "", source=CLAIM))
        held = {
            volume_transfers.PROVISIONAL: "1",
            "kybern.io/volume-hold": "it waits",
            volume_transfers.REQUEST: request,
        }
        copy["metadata"]["annotations"] = held
        await rig.client.create(PERSISTENT_VOLUME_CLAIMS, copy, NAMESPACE)
        assert (await rig.result("copy")).phase == "Succeeded"
        assert record(rig, "copy").whole is True
        assert rig.data("copy") == "rows"


@virtual
async def test_a_conversion_and_its_undoing_need_no_backup_destination_and_leave_no_copy_behind():
    async with database() as rig:
        folder = Path(rig.path()).parent
        rig.settings.set(Cluster())
        for _ in range(2):
            assert (await convert(rig)).phase == "Succeeded"
            await rig.runs_on(home := record(rig).primary)
            assert (await rig.run("move", to_class="local")).message == f"moved to the class local on node {home}"
            await rig.until(lambda: replication.RECORD not in rig.volume()["metadata"]["annotations"])
            await rig.runs_on(home)
            assert (rig.data(), Path(rig.path()).parent) == ("rows", folder)
            assert not any(machine.devices or machine.sizes or machine.set_aside() for machine in rig.machines.values())


@virtual
async def test_a_claim_stays_replicated_if_its_copy_to_a_local_directory_fails():
    async with database() as rig:
        await convert(rig)
        rig.failing[Step.COPY] = "the disk is full"
        assert (await rig.run("move", to_class="local")).phase == "Failed"
        await rig.runs_on(record(rig).primary)
        assert (record(rig).whole, record(rig).vacated, rig.data()) == (True, False, "rows")


@virtual
async def test_the_copies_of_a_retained_volume_are_set_aside_when_its_claim_leaves_them():
    async with database() as rig:
        await convert(rig)
        retain = {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}
        await rig.client.patch(PERSISTENT_VOLUMES, rig.volume()["metadata"]["name"], retain)
        assert (await rig.run("move", to_class="local")).phase == "Succeeded"
        await rig.until(lambda: replication.RECORD not in rig.volume()["metadata"]["annotations"])
        assert sum(bool(machine.set_aside()) for machine in rig.machines.values()) == 2


@virtual
async def test_a_conversion_that_fails_leaves_a_local_claim_and_no_copy():
    async with database() as rig:
        before = rig.path()
        rig.failing[Step.COPY] = "the disk is full"
        assert (await convert(rig)).phase == "Failed"
        await rig.until(lambda: replication.RECORD not in rig.volume()["metadata"]["annotations"])
        (volume,) = rig.client.all(PERSISTENT_VOLUMES)
        assert path_in(volume["spec"]) == before
        assert rig.data() == "rows"
        assert replication.FINALIZER not in volume["metadata"]["finalizers"]
        assert not any(machine.devices or machine.sizes for machine in rig.machines.values())
        del rig.failing[Step.COPY]
        assert (await convert(rig)).phase == "Succeeded"


@virtual
async def test_a_conversion_does_not_get_around_a_quota_on_the_class():
    async with database() as rig:
        hard = {"replicated.storageclass.storage.k8s.io/requests.storage": "0"}
        await rig.client.create(RESOURCE_QUOTAS, {"metadata": {"name": "q"}, "spec": {"hard": hard}}, NAMESPACE)
        assert "quota q limits the class replicated" in (await convert(rig)).message
        assert not any(machine.commands for machine in rig.machines.values())
