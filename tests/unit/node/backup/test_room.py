"""Restores and imports leave the files that they replace, and newer ones, in the trash. An undelete renames."""

import asyncio
import contextlib
import tarfile
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import Mock, patch

import pytest

from kybern.api.errors import StatusError
from kybern.backups.errors import BackupError
from kybern.clock import LoopClock
from kybern.formats.trash import FOLDER, Claim, Removal, entries_in, undeleted_in
from kybern.pb.v1 import node_agent_pb2 as pb
from node.backup.archives.imports import Imports
from node.backup.room import Room
from node.backup.steps import VolumeSteps
from node.health.trash import shortages
from node.runtime.fake.runtime import FakeRuntime
from node.volumes import identity, trash
from node.volumes.interface import run_inline
from tests.unit.node.volumes.small_disk import TTL, Disk, run_for
from tests.virtual_time import virtual

Step = pb.VolumeRequest


@pytest.fixture
def disk(tmp_path, monkeypatch):
    @contextlib.asynccontextmanager
    async def unconfined(path, **_):
        yield SimpleNamespace(path=path)

    monkeypatch.setattr("node.volumes.interface.POOL", SimpleNamespace(run=run_inline))
    monkeypatch.setattr("node.backup.steps.confined", unconfined)
    monkeypatch.setattr("node.backup.steps.command", SimpleNamespace(run_async=lambda *_, **__: asyncio.sleep(0)))
    return Disk(tmp_path)


def delete(disk, key, size, *, replaced=False, uid=""):
    name = f"pvc-{len(disk.names())}_{key.replace('/', '_')}"
    return disk.discard(name, content=bytes(size), claim=Claim(key, replaced=replaced, namespace_uid=uid))


def keys(disk):
    records = [entry.record for entry in entries_in(disk.root / FOLDER)]
    return sorted(record.claim.key if record and record.claim else "" for record in records)


def backup_of_yesterday():
    snapshot = pb.VolumeBackup(id="1")
    snapshot.time.FromDatetime(LoopClock().now() - timedelta(days=1))
    return snapshot


async def restore(disk, keeper, key, size):
    path = disk.root / f"pvc-new_{key.replace('/', '_')}_0"
    async with Room(keeper).receiving(path, backup_of_yesterday(), size, releases=True):
        path.mkdir()
        (path / "rows").write_bytes(bytes(size))
        await keeper.disk.free_short_disks()


def steps_of(disk, keeper, size=None):
    """Its imports bring so many bytes; without a size, their archive never comes."""

    async def unpack(_, target, _owner):
        await asyncio.sleep(1000 if size is None else 0)
        (target.path / "rows").write_bytes(bytes(size))
        await keeper.disk.free_short_disks()

    with patch("node.backup.steps.Imports", return_value=Mock(unpack=unpack)):
        return VolumeSteps(disk.root / "node", FakeRuntime(LoopClock(), 0), keeper=keeper)


async def overwrite(disk, keeper, number, size):
    """Import into the claim b/seed, whose directory has the number before."""
    old, new = (
        pb.VolumeDirectory(path=str(disk.root / f"pvc-s_b_seed_{n}"), identity="i") for n in (number - 1, number)
    )
    steps = steps_of(disk, keeper, size)
    await steps.run(Step(step=Step.IMPORT, directory=new))
    await steps.run(Step(step=Step.INSPECT, directory=new, confirm=True))
    await keeper.disk.free_short_disks()
    await steps.run(Step(step=Step.REMOVE, directory=old, overwritten=pb.TrashEntry(claim="b/seed")))
    await keeper.disk.free_short_disks()


@virtual
async def test_newer_files_outlast_a_restore_and_a_restart_until_their_time_is_over(disk):
    delete(disk, "shop/db", 45)
    await restore(disk, disk.keeper(), "shop/db", 45)
    await run_for(restarted := disk.keeper(), TTL - 100)
    assert keys(disk) == ["shop/db"]
    assert [finding.reason for finding in await shortages(restarted, run_inline)] == ["TrashHeld"]
    await run_for(restarted, 200)
    assert not keys(disk)


@virtual
async def test_a_restore_stops_rather_than_purge_newer_files(disk):
    delete(disk, "shop/db", 55)
    with pytest.raises(BackupError, match="may be newer"):
        await restore(disk, disk.keeper(), "shop/db", 55)
    assert keys(disk) == ["shop/db"]


@virtual
async def test_a_restore_that_does_not_fit_is_refused(disk):
    with pytest.raises(BackupError, match="has room for"):
        await restore(disk, disk.keeper(), "shop/db", 101)


@virtual
async def test_a_restore_holds_the_claims_that_were_deleted_with_its_own(disk):
    delete(disk, "shop/files", 30)
    delete(disk, "shop/db", 30)
    await restore(disk, disk.keeper(), "shop/db", 30)
    assert keys(disk) == ["shop/db", "shop/files"]


@virtual
async def test_the_copy_for_a_replicated_restore_gets_no_room_from_the_claims_newer_files(disk):
    delete(disk, "shop/db", 55)
    async with (keeper := disk.keeper()).allocating(disk.root / "pvc-new_replicated", "shop/db"):
        await keeper.disk.make_room(disk.root, 55)
    assert keys(disk) == ["shop/db"]


@virtual
async def test_a_later_shortage_takes_held_files_only_from_a_disk_that_is_nearly_full(disk):
    delete(disk, "shop/db", 20)
    await restore(disk, keeper := disk.keeper(), "shop/db", 20)
    for disk.free_bytes, left in ((53, ["shop/db"]), (51, [])):
        await keeper.disk.free_short_disks()
        assert keys(disk) == left


@virtual
async def test_the_forecast_names_only_the_entries_of_its_own_namespace_and_comes_true(disk):
    delete(disk, "secret/plans", 30)
    own = delete(disk, "shop/old", 25)
    keeper, path = disk.keeper(), disk.root / "pvc-new_shop_db_0"
    assert not (await Room(keeper).forecast(path, backup_of_yesterday(), 20)).warnings
    (warning,) = (await Room(keeper).forecast(path, backup_of_yesterday(), 70)).warnings
    assert f"shop/old (entry {own.name}, 25 B), 1 entry of other namespaces (30 B)" in warning
    assert len(keys(disk)) == 2
    await restore(disk, keeper, "shop/db", 70)
    assert not keys(disk)


@virtual
async def test_repeated_overwrites_push_out_only_their_own_older_files(disk):
    delete(disk, "a/ledger", 20)
    keeper = disk.keeper()
    for number in range(1, 9):
        await overwrite(disk, keeper, number, 15)
        assert "a/ledger" in keys(disk)
        assert number == 1 or f"pvc-s_b_seed_{number - 1}" in disk.names()


@virtual
async def test_the_replaced_files_stay_on_a_disk_that_the_overwrite_has_filled(disk):
    for number in (1, 2):
        await overwrite(disk, disk.keeper(), number, 48)
    await run_for(disk.keeper(), 900)
    assert keys(disk) == ["b/seed"]


@virtual
async def test_an_overwrite_for_which_a_smaller_namespace_would_pay_is_refused(disk):
    delete(disk, "a/ledger", 20)
    await overwrite(disk, keeper := disk.keeper(), 1, 36)
    with pytest.raises(StatusError, match="other namespaces"):
        await overwrite(disk, keeper, 2, 36)
    assert keys(disk) == ["a/ledger"]
    assert disk.usage(disk.root)[0] == 56


@virtual
async def test_the_size_that_an_import_announces_pushes_nothing_out_by_itself(disk):
    delete(disk, "a/ledger", 30)
    directory = pb.VolumeDirectory(path=str(disk.root / "pvc-s_b_seed_0"), identity="i")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(
            steps_of(disk, disk.keeper()).run(Step(step=Step.IMPORT, directory=directory, size=90)), 9
        )
    assert keys(disk) == ["a/ledger"]


async def test_an_import_gets_room_for_each_piece_that_has_arrived(tmp_path):
    async def make_room(path, size):
        asked.append((path, size >= len(archive), list(path.iterdir())))

    asked, imports, archive = list[tuple](), Imports(make_room), tarfile.TarInfo("rows").tobuf() + bytes(1024)
    unpacking = asyncio.create_task(imports.unpack("i", Mock(path=tmp_path, wrapper=(), namespace=1)))
    while not imports._uploads and not unpacking.done():  # noqa: ASYNC110
        await asyncio.sleep(0.001)
    await imports.receive("i", pb.ArchivePiece(data=archive, last=True))
    await unpacking
    assert asked == [(tmp_path, True, [])]
    assert (tmp_path / "rows").exists()


async def test_an_import_ends_when_its_source_delivers_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr("node.backup.archives.imports.STALL_TIMEOUT", 0.05)
    imports = Imports()
    unpacking = asyncio.create_task(imports.unpack("i", Mock(path=tmp_path, wrapper=(), namespace=1)))
    async with asyncio.timeout(30):
        while not unpacking.done():
            with contextlib.suppress(StatusError):
                await imports.receive("i", pb.ArchivePiece())
            await asyncio.sleep(0.01)
    assert "has delivered nothing" in str(unpacking.exception())


@virtual
async def test_a_node_whose_disk_is_never_short_forgets_its_transfers(disk):
    keeper = disk.keeper()
    for number in range(3):
        await restore(disk, keeper, f"shop/db{number}", 1)
        await asyncio.sleep(TTL)
    assert len(keeper._transfers) == 1


@virtual
async def test_a_short_disk_without_a_master_gets_advice_that_needs_none(disk):
    entry, keeper, disk.volumes = delete(disk, "shop/db", 95), disk.keeper(), None
    await run_for(keeper, 60)
    (finding,) = await shortages(keeper, run_inline)
    assert finding.next.command == f"sudo rm -rf --one-file-system {entry}"


async def undelete(disk, steps, entry):
    directory = pb.VolumeDirectory(path=str(disk.root / "pvc-new_shop_db_0"), identity="new")
    importing = asyncio.create_task(steps.run(Step(step=Step.IMPORT, directory=directory, size=0)))
    await asyncio.sleep(1)
    await steps.run(Step(step=Step.UNDELETE, directory=directory, entry=entry.name))
    await importing
    return directory


@virtual
async def test_an_undelete_takes_the_very_files_and_leaves_nothing_behind(disk):
    entry, keeper = delete(disk, "shop/db", 80), disk.keeper()
    inode, steps = next(entry.rglob("rows")).stat().st_ino, steps_of(disk, keeper)
    directory = await undelete(disk, steps, entry)
    assert not (await steps.run(Step(step=Step.INSPECT, directory=directory, confirm=True))).missing
    listing = await steps.run(Step(step=Step.LIST_TRASH))
    assert len(listing.trash) == 0
    assert [one.name for one in listing.undeleted] == [entry.name]
    await run_for(keeper, TTL + 100)
    assert [file.stat().st_ino for file in disk.root.rglob("rows")] == [inode]
    assert not entry.exists()
    assert not [table for table in vars(keeper).values() if isinstance(table, dict) and entry in table]


@pytest.mark.parametrize("step", [Step.REMOVE, Step.SET_ASIDE])
@pytest.mark.parametrize("crashes", [False, True])
@virtual
async def test_an_undelete_that_is_called_off_puts_the_files_back(disk, monkeypatch, step, crashes):
    identity.write(old := disk.root / "pvc-old_shop_db", "old")
    (old / "rows").touch()
    folder, keeper = disk.trash.discard(old, Removal.DELETED, Claim("shop/db")), disk.keeper()
    before, steps = entries_in(folder.parent), steps_of(disk, keeper)
    if crashes:
        with monkeypatch.context() as patch:
            patch.setattr(identity, "write", lambda *_: None)
            trash.undelete(before[0], path := disk.root / "pvc-new_shop_db_0", "new")
        directory = pb.VolumeDirectory(path=str(path))
    else:
        directory = await undelete(disk, steps, folder)
    await run_for(keeper, TTL + 100)
    await steps.run(Step(step=step, directory=directory))
    assert entries_in(folder.parent) == before
    assert undeleted_in(folder.parent) == []
    assert identity.read(before[0].data).identity == "old"


@virtual
async def test_an_earlier_namespace_of_the_same_name_has_its_own_share_and_is_not_named(disk):
    delete(disk, "shop/first-team", 20, uid="first")
    await asyncio.sleep(10)
    delete(disk, "shop/second-team", 35, uid="second")
    room, path = Room(disk.keeper()), disk.root / "pvc-new_shop_db_0"
    (warning,) = (await room.forecast(path, backup_of_yesterday(), 40, ["second"])).warnings
    assert "shop/second-team" in warning
    assert "first-team" not in warning
    assert "other namespaces" not in warning
    (warning,) = (await room.forecast(path, backup_of_yesterday(), 70, ["second"])).warnings
    assert "first-team" not in warning
    assert "1 entry of other namespaces" in warning
