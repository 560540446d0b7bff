"""Fixed runs of the simulation, for what takes longer than the random runs last."""

import asyncio

import pytest

from kybern.api.helpers.backups.volume_transfers import TRANSFER
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.formats.trash import FOLDER, entries_in
from tests.property.master.volumes import invariant, scenario
from tests.property.master.volumes.mixtures import EVERYTHING
from tests.property.master.volumes.store import annotations_of, node_of
from tests.unit.master.cluster import NAMESPACE

CLASSES = ["local", "replicated"]
# This is longer than the time in the trash, and than a leader waits for a node.
LONG = 150


def trash_of(rig):
    return [entry for machine in rig.machines.values() for entry in entries_in(machine.volumes_dir / FOLDER)]


async def delete_database(rig, actions, storage_class):
    """Returns the state of the store before the deletion."""
    await actions.deploy("db", ["data"], storage_class)
    await rig.until(rig.ledger.owed)
    await asyncio.sleep(10)
    snapshot = rig.client.states[-1]
    await rig.client.delete(STATEFUL_SETS, "db", NAMESPACE)
    await actions.delete_claims()
    await rig.until(lambda: not rig.client.all(PERSISTENT_VOLUMES))
    assert trash_of(rig)
    return snapshot


@pytest.mark.parametrize("storage_class", CLASSES)
def test_a_deleted_claim_leaves_the_trash_after_its_time(storage_class):
    async def script(rig, actions):
        await delete_database(rig, actions, storage_class)
        await asyncio.sleep(LONG)
        assert not trash_of(rig)

    scenario.play(0, script, EVERYTHING)


@pytest.mark.parametrize("storage_class", CLASSES)
def test_the_trash_keeps_the_data_of_a_claim_that_a_restored_store_has_again(storage_class):
    async def script(rig, actions):
        await rig.restore_store(await delete_database(rig, actions, storage_class))
        await asyncio.sleep(LONG)
        assert rig.ledger.owed()

    scenario.play(0, script, EVERYTHING)


@pytest.mark.parametrize("storage_class", CLASSES)
def test_a_new_claim_without_pods_waits_for_the_node_that_may_have_its_data(storage_class):
    """A Compose apply fills its claims before it creates any workload."""

    async def script(rig, actions):
        await actions.create_filled("data-db-0", storage_class, "import", {})
        await rig.until(lambda: any("is asked to IMPORT" in line for line in rig.history.story))
        snapshot = rig.client.states[-1]
        await rig.until(lambda: TRANSFER not in annotations_of(rig.client.all(PERSISTENT_VOLUMES)[0]))
        await actions.deploy("db", ["data"], storage_class)
        await rig.until(rig.ledger.owed)
        await rig.power_off(node_of(rig.client.all(PERSISTENT_VOLUMES)[0]))
        await rig.restore_store(snapshot)
        await asyncio.sleep(LONG)
        await actions.bring_all_back()
        await asyncio.sleep(2 * LONG)
        invariant.check_existence(rig)
        assert not invariant.unused(rig)

    scenario.play(0, script, EVERYTHING)
