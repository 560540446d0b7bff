"""Fixed runs of the simulation, for what takes longer than the random runs last."""

import asyncio

import pytest

from cli.commands import backup_volume
from kybern.api import errors, resources
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups.namespace_uids import EARLIER_UIDS
from kybern.api.records.backups.volume_backups import LIST_PATH
from kybern.api.records.backups.volume_transfers import REQUEST_TENANT, TRANSFER
from kybern.api.records.routes.volume_trash import TRASH_PATH
from kybern.claims import fact_reader
from kybern.claims.whereabouts import locate
from kybern.formats.trash import FOLDER, entries_in
from tests.property.master.volumes import invariant, rest, scenario
from tests.property.master.volumes.mixtures import EVERYTHING, TRASH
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


@pytest.mark.parametrize("word", ["command", "annotation"])
def test_a_new_namespace_of_the_same_name_gets_nothing_without_an_administrators_word(word, monkeypatch):
    async def permit_tenant(_user, _verb, target):
        if not target.namespace:
            raise errors.forbidden("persistentvolumeclaims", "", "", "at the cluster scope")

    async def script(rig, actions):
        async def listed_for_tenant():
            with monkeypatch.context() as patched:
                patched.setattr(rest, "_permit", permit_tenant)
                return await rest.Rest(rig).get(LIST_PATH, {"namespace": "shop"})

        async def command(function, *arguments, **options):
            return await actions.terminal.volume_command("", function, *arguments, namespace="shop", **options)

        async def restore_as_tenant():
            """The simulation has no admission, which notes who has asked."""
            ask = rest.Rest.ask

            async def noting(api, method, path, query, body=None, *more, **options):
                if body and b'"annotations":{' in body:
                    body = body.replace(b'"annotations":{', b'"annotations":{"%s":"ada",' % REQUEST_TENANT.encode())
                return await ask(api, method, path, query, body, *more, **options)

            with monkeypatch.context() as patched:
                patched.setattr(rest.Rest, "ask", noting)
                return await command(backup_volume.restore, ["data-db-0"])

        await actions.add_tenant("shop", 5)
        await rig.until(rig.ledger.owed)
        await actions.back_up_all()
        assert await listed_for_tenant()
        uid = rig.client.read(resources.NAMESPACES, "shop")["metadata"]["uid"]
        await actions.delete_namespace()
        await rig.until(lambda: trash_of(rig) and not rig.client.read(resources.NAMESPACES, "shop"))
        await rig.client.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})

        assert not await listed_for_tenant()
        assert (await restore_as_tenant()).says("claim data-db-0 has no backup")
        (entry,) = (await rest.Rest(rig).get(TRASH_PATH, {}))["items"]
        assert (entry["namespaceUid"], entry["earlier"]) == (uid, True)
        await rig.until(lambda: not rig.client.stored(PERSISTENT_VOLUME_CLAIMS, "shop"))
        facts = await fact_reader.gather(rest.Rest(rig), "shop")
        assert not locate(facts, "data-db-0").copies

        if word == "annotation":
            await rig.client.patch(resources.NAMESPACES, "shop", {"metadata": {"annotations": {EARLIER_UIDS: uid}}})
            assert await listed_for_tenant()
        outcome = await (restore_as_tenant() if word == "annotation" else command(backup_volume.restore, ["data-db-0"]))
        assert (outcome.has_succeeded, outcome.says("--from-trash")) == (True, True)
        assert outcome.says("these files are of an earlier namespace") == (word == "command")
        await actions.redeploy()

    scenario.play(0, script, TRASH)
