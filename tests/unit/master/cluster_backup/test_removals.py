"""The removal of a user or a machine starts a backup of the cluster's state."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from kybern.api import resources
from kybern.api.records.backups import recovery
from kybern.api.records.users.credentials import REVOCATIONS, USERS_NAMESPACE
from kybern.backups.errors import BackupError
from kybern.client.fake import FakeClient
from kybern.client.memory_store import MemoryStore
from kybern.clock import LoopClock, run_virtual
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, VolumeBackup
from master.cluster_backup import keeper, saving
from tests.background import background


@pytest.mark.parametrize("schedule", ["0 0 1 1 *", "never"])
def test_a_removal_starts_one_backup_and_a_new_user_none(schedule, monkeypatch):
    monkeypatch.setattr(saving, "back_up", back_up := AsyncMock(return_value=(SimpleNamespace(id="1"), ())))

    async def scenario():
        client, clock = FakeClient(LoopClock()), LoopClock()
        monkeypatch.setattr(keeper, "SystemClock", lambda: clock)

        async def backups_after(resource, namespace, name, **fields):
            before = back_up.await_count
            if fields.pop("deleted", False):
                await client.delete(resource, name, namespace)
            else:
                client.put(resource, {"metadata": {"name": name, "namespace": namespace}, **fields})
            await asyncio.sleep(60)
            return back_up.await_count - before

        def revoke(name):
            return backups_after(resources.CONFIG_MAPS, "kube-system", REVOCATIONS, data={name: "2026-01-01T00:00:00Z"})

        await client.create(resources.NAMESPACES, {"metadata": {"name": "kube-system"}})
        settings = LiveSettings(Cluster(volume_backup=VolumeBackup("/mnt/backup", schedule=schedule)))
        config = Mock()
        config.name = "m1"
        keep = keeper.keep(config, client, MemoryStore(), settings, Mock(), Mock())
        async with background(keep):
            assert await backups_after(resources.SERVICE_ACCOUNTS, USERS_NAMESPACE, "ada") == 0
            assert await revoke("before-any-backup") == 0
            assert (
                await backups_after(resources.CONFIG_MAPS, "kube-system", recovery.BACKUPS, data={"request": "1"}) == 1
            )
            assert await backups_after(resources.SERVICE_ACCOUNTS, USERS_NAMESPACE, "bob") == 0
            assert await revoke("system.node.n1") == 1
            assert await backups_after(resources.SERVICE_ACCOUNTS, USERS_NAMESPACE, "ada", deleted=True) == 1
            back_up.side_effect = [BackupError("the share is away"), back_up.return_value]
            assert await revoke("kubernetes-admin") == 1
            await asyncio.sleep(3600)
            assert back_up.await_count == 5

    run_virtual(scenario())
