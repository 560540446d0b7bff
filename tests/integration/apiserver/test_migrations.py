"""The masters' migrations run once for an older cluster, again after a restore, and never for a new one."""

from __future__ import annotations

import contextlib
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, PERSISTENT_VOLUMES, PROVISIONED_BY, PROVISIONER
from kybern.api.records.migrations import PREFIX, key_of
from kybern.client.memory_store import MemoryStore
from kybern.client.settings import SettingsFollower
from kybern.client.store import Delete, prefix_end
from kybern.config import settings
from kybern.config.models import Cluster
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users
from master.migrations import local_volumes, runner
from master.migrations import table as migration_table
from master.migrations.runner import Migrations
from tests.background import background
from tests.waiting import eventually_async

OLD: dict[str, Any] = {
    "image_keep_last": 5000,
    "leftover_days": 36_500,
    "public_addresses": "never",
    "ingress_ipv6": False,
}


class Master:
    """The parts of a master that take part, with a file that names no setting."""

    def __init__(self, store, server):
        self.store, self.server = store, server
        self.client = LocalClient(server.handlers, users.APISERVER)
        self.follower = SettingsFollower(self.client, Cluster(), server.settings)

    async def create_namespaces(self):
        for name in ("default", "kube-system"):
            await self.client.create(resources.NAMESPACES, {"metadata": {"name": name}})

    async def migrate(self, client=None):
        await Migrations(self.store, client or self.client, self.follower, {}).run()

    async def stored(self):
        items = (await self.client.list(resources.CONFIG_MAPS, "kube-system")).items
        return [settings.parse(msgspec.json.decode(item)["data"][settings.KEY]) for item in items]

    async def set(self, text):
        await self.client.patch(resources.CONFIG_MAPS, settings.NAME, {"data": {settings.KEY: text}}, "kube-system")

    async def done(self):
        return {item.key for item in (await self.store.range(PREFIX, prefix_end(PREFIX))).items}


@contextlib.asynccontextmanager
async def started():
    store = MemoryStore()
    async with ApiServer(store, cluster=Cluster()) as server:
        yield Master(store, server)


async def test_a_new_cluster_has_no_migration_also_after_a_restart():
    async with started() as master:
        await master.migrate()
        await master.create_namespaces()
        await master.migrate()
        assert await master.stored() == []
        assert await master.done() == set(map(key_of, migration_table.migrations({})))


async def test_an_older_cluster_keeps_four_values_and_may_unset_them():
    async with started() as master:
        await master.create_namespaces()
        await master.migrate()
        assert await master.stored() == [OLD]
        async with background(master.follower.run()):
            await master.follower.synced.wait()
            assert master.server.settings.current == Cluster(**OLD)
            await master.set("")
            await master.migrate()
            await eventually_async(lambda: master.server.settings.current == Cluster())
        assert await master.stored() == [{}]


async def test_a_restore_of_older_data_brings_the_migration_back():
    async with started() as master:
        await master.create_namespaces()
        await master.migrate()
        await master.set("event_ttl: 7200")
        await master.store.txn([], [Delete(key) for key in await master.done()])
        await master.migrate()
        assert await master.stored() == [{**OLD, "event_ttl": 7200}]


class Refusing:
    """A client whose creations a webhook refuses while `refuses` is set."""

    def __init__(self, client):
        self._client, self.refuses = client, True

    def __getattr__(self, name):
        return getattr(self._client, name)

    async def create(self, *arguments, **options):
        if self.refuses:
            raise StatusError(403, Reason.FORBIDDEN, "the webhook denied the request")
        return await self._client.create(*arguments, **options)


async def test_a_refused_write_deletes_nothing_opens_nothing_and_holds_up_no_other_migration(
    monkeypatch: pytest.MonkeyPatch,
):
    async def other(_):
        pass

    table = migration_table.migrations({})
    monkeypatch.setattr(runner, "migrations", lambda _: {1: table[1], 99: other})
    async with started() as master:
        await master.create_namespaces()
        client = Refusing(master.client)
        migrations = Migrations(master.store, client, master.follower, {})
        async with background(migrations.run()):
            await migrations.checked.wait()
            async with background(master.follower.run()):
                await master.follower.synced.wait()
                assert master.server.settings.current == Cluster(**OLD)

                async def has_done(*numbers):
                    return await master.done() == set(map(key_of, numbers))

                await eventually_async(lambda: has_done(99))
                client.refuses = False
                await eventually_async(lambda: has_done(1, 99))
        assert await master.stored() == [OLD]


async def test_a_copy_of_a_provisioned_volume_that_names_no_node_stays_and_lets_the_migration_end():
    spec = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/srv/rows"}}
    async with started() as master:
        metadata = {"name": "copy", "annotations": {PROVISIONED_BY: PROVISIONER}}
        created = await master.client.create(PERSISTENT_VOLUMES, {"metadata": metadata, "spec": spec})
        await local_volumes.migrate(master.client)
        assert await master.client.get(PERSISTENT_VOLUMES, "copy") == created


async def test_only_provisioned_host_path_volumes_become_local_ones_and_keep_their_path():
    host = {"key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"]}
    spec = {
        "accessModes": ["ReadWriteOnce"],
        "capacity": {"storage": "1Gi"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        "hostPath": {"path": "/srv/rows", "type": "DirectoryOrCreate"},
    }
    async with started() as master:
        await master.create_namespaces()
        for name, marks in (("by-hand", {}), ("own", {PROVISIONED_BY: PROVISIONER})):
            volume = {"metadata": {"name": name, "annotations": marks}, "spec": spec}
            await master.client.create(PERSISTENT_VOLUMES, volume)
        await master.migrate()
        by_hand, own = map(msgspec.json.decode, (await master.client.list(PERSISTENT_VOLUMES)).items)
        assert (by_hand["spec"]["hostPath"], own["spec"]["local"]) == (spec["hostPath"], {"path": "/srv/rows"})
        assert ("hostPath" in own["spec"], LOCAL_FINALIZER in own["metadata"]["finalizers"]) == (False, True)
        for name, path in (("own", "/etc"), ("by-hand", "/srv/rows")):
            with pytest.raises(StatusError, match="immutable"):
                await master.client.patch(
                    PERSISTENT_VOLUMES, name, {"spec": {"hostPath": None, "local": {"path": path}}}
                )
