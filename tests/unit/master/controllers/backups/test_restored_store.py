"""Transfers whose record is older than the disks, because the store was restored from a snapshot."""

import asyncio

import pytest

from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, VOLUME_HOLD
from kybern.api.records.backups.volume_transfers import REQUEST, REQUEST_REVISION, TRANSFER
from kybern.api.records.replication import RECORD
from kybern.pb.v1 import node_agent_pb2 as pb
from master.controllers.backups.transfers.evidence import Disposal, Seen, disposal_of_target, seen_in
from tests.unit.master.controllers.backups import replicating, two_claims
from tests.unit.master.controllers.backups.rig import Rig, Step
from tests.virtual_time import virtual


async def submit(rig, action, **fields):
    """Make a request, with the annotation that the API server adds."""
    await rig.annotate(REQUEST_REVISION, str(rig.client.revision))
    await rig.submit(action, **fields)


async def snapshot_during(rig, step, action, **fields):
    rig.slow[step] = 10
    await submit(rig, action, **fields)
    await rig.until(lambda: bool(rig.steps(step)))
    return rig.volume(), rig.claim()


async def restore_store(rig, snapshot):
    await rig.stop_leader()
    rig.client.revision += 10**9
    for resource, document in zip((PERSISTENT_VOLUMES, PERSISTENT_VOLUME_CLAIMS), snapshot, strict=True):
        rig.client.put(resource, document)
    await rig.new_leader()
    await asyncio.sleep(100)


async def finish_and_write(rig):
    assert (await rig.result()).phase == "Succeeded"
    await rig.until(lambda: TRANSFER not in rig.volume()["metadata"]["annotations"])
    rig.write("newest")


@pytest.mark.parametrize("policy", ["Delete", "Retain"])
@pytest.mark.parametrize("action", ["move", "restore"])
@virtual
async def test_a_transfer_that_had_taken_effect_is_completed_again(action, policy):
    async with Rig().database() as rig:
        patch = {"spec": {"persistentVolumeReclaimPolicy": policy}}
        await rig.client.patch(PERSISTENT_VOLUMES, rig.volume()["metadata"]["name"], patch)
        await rig.run("backup")
        target = rig.other_node()
        snapshot = await snapshot_during(rig, Step.RESTORE, action, node=target, overwrite=action == "restore")
        await finish_and_write(rig)
        await restore_store(rig, snapshot)
        assert rig.data() == "newest"
        assert (await rig.result()).phase == "Succeeded"
        await rig.runs_on(target)


@virtual
async def test_a_conversion_that_had_taken_effect_is_completed_again():
    async with replicating.database() as rig:
        snapshot = await snapshot_during(rig, Step.COPY, "convert", storage_class="replicated")
        await finish_and_write(rig)
        await restore_store(rig, snapshot)
        assert rig.data() == "newest"
        assert replicating.record(rig).whole is True


@virtual
async def test_the_copies_of_a_forgotten_conversion_are_set_aside():
    async with replicating.database() as rig:
        volume, claim = await snapshot_during(rig, Step.COPY, "convert", storage_class="replicated")
        await finish_and_write(rig)
        del volume["metadata"]["annotations"][TRANSFER], claim["metadata"]["annotations"][REQUEST]
        await restore_store(rig, (volume, claim))
        assert [reason for machine in rig.machines.values() for reason in machine.set_aside()] == ["Unknown"] * 2


@virtual
async def test_a_transfer_waits_for_the_node_that_may_have_the_only_copy():
    async with Rig().database() as rig:
        target = rig.other_node()
        snapshot = await snapshot_during(rig, Step.RESTORE, "move", node=target)
        await finish_and_write(rig)
        await rig.lose(target)
        await restore_store(rig, snapshot)
        assert f"newest data on node {target}" in (await rig.result()).message
        assert VOLUME_HOLD in rig.volume()["metadata"]["annotations"]
        rig.agents.down.clear()
        await rig.until(lambda: rig.node() == target)
        assert rig.data() == "newest"


@virtual
async def test_a_cancelled_overwrite_is_not_carried_out_after_a_restore_of_the_store():
    async with Rig().database() as rig:
        await rig.run("backup")
        snapshot = await snapshot_during(rig, Step.RESTORE, "restore", overwrite=True)
        await rig.annotate(REQUEST, None)
        await asyncio.sleep(20)
        rig.write("newest")
        await restore_store(rig, snapshot)
        assert rig.data() == "newest"
        assert "Repeat the command" in (await rig.result()).message
        await submit(rig, "restore", overwrite=True)
        assert (await rig.result()).phase == "Succeeded"


@pytest.mark.parametrize("action", ["restore", "import"])
@virtual
async def test_a_queued_overwrite_is_not_carried_out_after_a_restore_of_the_store(action):
    async with Rig().database() as rig:
        await rig.run("backup")
        await rig.stop_leader()
        await submit(rig, action, overwrite=True)
        snapshot = rig.volume(), rig.claim()
        await rig.annotate(REQUEST, None)
        rig.write("newest")
        await restore_store(rig, snapshot)
        assert rig.data() == "newest"
        assert "Repeat the command" in (await rig.result()).message


@virtual
async def test_a_half_filled_group_is_not_completed_after_an_upgrade_of_its_node():
    async with Rig().database() as rig:
        await two_claims.add_log(rig)
        rig.slow[Step.RESTORE] = 10
        await two_claims.submit_together(rig, "move", node=rig.other_node())
        await rig.until(lambda: len(rig.steps(Step.RESTORE)) == 2)
        # The agent that has filled the first target was too old to mark it.
        rig.unconfirmed.clear()
        await rig.new_leader()
        assert (await rig.result()).phase == "Succeeded"
        assert [rig.data(name) for name in two_claims.BOTH] == ["later"] * 2


@virtual
async def test_the_source_is_set_aside_if_the_target_is_gone():
    async with Rig().database() as rig:
        snapshot = await snapshot_during(rig, Step.REMOVE, "move", node=rig.other_node())
        rig.disks[rig.node()].clear()
        await restore_store(rig, snapshot)
        assert rig.trash == ["rows"]


@virtual
async def test_the_target_is_set_aside_if_the_source_is_gone():
    async with Rig().database() as rig:
        snapshot = await snapshot_during(rig, Step.DIGEST, "move", node=rig.other_node())
        rig.disks[rig.node()].clear()
        await restore_store(rig, snapshot)
        assert rig.trash == ["rows"]


@pytest.mark.parametrize(
    ("answer", "disposal"),
    [
        (pb.VolumeResponse(confirmed=False), Disposal.DELETE),
        (pb.VolumeResponse(confirmed=True), Disposal.SET_ASIDE),
        (pb.VolumeResponse(), Disposal.SET_ASIDE),
        (pb.VolumeResponse(missing="does not exist", unmounted=True), Disposal.WAIT),
    ],
)
def test_a_target_is_deleted_only_if_its_node_says_that_it_is_unconfirmed(answer, disposal):
    assert disposal_of_target(seen_in(answer), Seen.CONFIRMED) is disposal


@virtual
async def test_a_source_that_was_used_between_two_restores_of_the_store_is_set_aside():
    async with Rig().database() as rig:
        before = rig.volume(), rig.claim()
        switched = await snapshot_during(rig, Step.REMOVE, "move", node=rig.other_node())
        await restore_store(rig, before)
        rig.write("newest")
        await restore_store(rig, switched)
        assert rig.trash == ["newest"]


@virtual
async def test_the_undoing_of_a_conversion_ends_although_its_copies_are_gone():
    async with replicating.database() as rig:
        await rig.run("convert", storage_class="replicated")
        replicated = rig.path()
        rig.slow[Step.INSPECT] = 5
        await submit(rig, "move", to_class="local")
        await rig.until(lambda: rig.path() != replicated)
        snapshot = rig.volume(), rig.claim()
        await finish_and_write(rig)
        await rig.until(lambda: not any(machine.sizes for machine in rig.machines.values()))
        rig.failing[Step.SET_ASIDE] = "its replicated volume is not mounted here"
        await restore_store(rig, snapshot)
        assert rig.data() == "newest"
        assert not {TRANSFER, RECORD} & rig.volume()["metadata"]["annotations"].keys()


@virtual
async def test_the_copies_are_set_aside_if_the_store_is_restored_while_a_conversion_is_undone():
    async with replicating.database() as rig:
        await rig.run("convert", storage_class="replicated")
        replicated = rig.path()
        rig.slow[Step.INSPECT] = 5
        await submit(rig, "move", to_class="local")
        await rig.until(lambda: rig.path() != replicated)
        await restore_store(rig, (rig.volume(), rig.claim()))
        assert [reason for machine in rig.machines.values() for reason in machine.set_aside()] == ["Unknown"] * 2
