"""What a backup of the cluster tells the retention of pushed images. The destination and restic are stand-ins."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from kybern.api import errors
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.resources import DEPLOYMENTS
from kybern.backups.errors import BackupError
from kybern.backups.marks import Listing
from kybern.config.models import Cluster
from master.cluster_backup import saving
from master.images.pinned import CHECK_INTERVAL
from tests.image_archives import saved


class Destination:
    """Keeps the last two backups."""

    def __init__(self):
        self.backups = []
        self.sound = True

    def repository(self, _name):
        return Mock(turn=asyncio.Lock(), access=AsyncMock(), backups=AsyncMock(return_value=list(self.backups)))

    def maintenance_record(self, _repository):
        return SimpleNamespace(sound=self.sound)

    async def prepare(self, _repository):
        return Listing(list(self.backups) if self.sound else [])

    async def commit(self, _repository, listing, snapshot, began, *, tags, **_):
        self.backups.append(Backup(snapshot, "cluster", began, tags=dict(tag.split("=") for tag in tags)))
        return self.backups[-1], Listing([*listing.backups, self.backups[-1]])

    async def tidy(self, _repository, listing, _settings):
        if not self.sound:
            return listing
        self.backups = self.backups[-2:]
        return Listing(list(self.backups))


class Rig:
    def __init__(self, world, monkeypatch):
        self.world, self.destination = world, Destination()
        self.copy_layers = AsyncMock(return_value=("", []))
        self.save = AsyncMock(side_effect=[SimpleNamespace(id=str(number)) for number in range(9)])
        monkeypatch.setattr("kybern.bootstrap.saved_files.collect", lambda _: {})
        monkeypatch.setattr("master.cluster_backup.images.back_up", self.copy_layers)
        monkeypatch.setattr(saving, "Restic", lambda *_: SimpleNamespace(save=self.save))

    async def back_up(self):
        world, destinations = self.world, Mock(open=AsyncMock(return_value=self.destination))
        parts = Mock(store=world.store, clock=world.clock, images=world.images.pushed, destinations=destinations)
        await saving.back_up(parts, AsyncMock())

    async def back_up_while_running(self, image):
        await self.world.deploy("shop", image)
        await self.back_up()
        await self.world.client.delete(DEPLOYMENTS, "shop", "default")

    async def left(self):
        for _ in range(3):
            await self.world.maintain(after=CHECK_INTERVAL)
        return sorted(await self.world.copies())


@pytest.fixture
async def rig(world, monkeypatch):
    world.server.settings.set(Cluster(image_keep_last=1, image_ttl=0))
    for number in range(1, 5):
        await world.push(saved(f"app:{number}", b"layer"))
        world.clock.skipped += 60
    return Rig(world, monkeypatch)


async def test_an_image_goes_with_the_last_backup_that_ran_it(rig):
    for image in ("app:1", "app:2", "app:2"):
        await rig.back_up_while_running(image)
    assert await rig.left() == ["app:2", "app:4"]


async def test_no_image_expires_while_the_layers_are_copied(rig):
    async def copy(*_):
        assert len(await rig.left()) == 4
        return "", []

    rig.copy_layers.side_effect = copy
    await rig.back_up()
    assert await rig.left() == ["app:4"]


async def test_a_backup_that_fails_keeps_nothing(rig):
    await rig.back_up_while_running("app:1")
    rig.save.side_effect = BackupError("the destination does not answer")
    with pytest.raises(BackupError):
        await rig.back_up()
    assert await rig.left() == ["app:1", "app:4"]


async def test_the_backups_of_a_damaged_repository_keep_their_images(rig):
    await rig.back_up_while_running("app:1")
    rig.destination.sound = False
    await rig.back_up_while_running("app:2")
    assert await rig.left() == ["app:1", "app:2", "app:4"]


async def test_a_backup_that_cannot_read_the_workloads_is_made_and_keeps_all(rig, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(rig.world.server.lookup, "complete", Mock(side_effect=errors.internal("unreadable")))
        await rig.back_up()
    assert len(await rig.left()) == 4
