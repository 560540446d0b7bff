"""Copies that a member writes by itself: whole or not there, as many as are to stay, none when something is wrong."""

from __future__ import annotations

import asyncio
import itertools
import threading
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import BinaryIO

import pytest

from kybern import clock_jumps
from kybern.clock import SystemClock, run_virtual
from kybern.formats import snapshots
from kybern.formats.snapshots import ChecksumTrailer
from kybern.pb.v1.store_pipe_pb2 import StoreCommand
from store.mvcc.dump import dump, load
from store.mvcc.outcomes import PutOutcome
from store.mvcc.state_machine import StoreMachine
from store.ops.state import read_file
from store.raft import failpoints
from store.raft.interface import Member
from store.server import backups
from store.server.backups import Backups, Schedule, first_wait
from store.server.core import Core
from tests.jumping_clock import JumpingClock
from tests.local_raft import LocalRaft
from tests.unit.store.driver import put

NOON = datetime(2026, 5, 4, 12, tzinfo=UTC)


class Clock:
    """Says what it was told to."""

    def __init__(self) -> None:
        self.time = NOON

    def now(self) -> datetime:
        return self.time

    def monotonic(self) -> float:
        return self.time.timestamp()


class Member1:
    """A member, its clock, and where it writes to."""

    def __init__(self, folder: Path, *, keep: int = 3) -> None:
        self.raft = LocalRaft(Member(1, "s1", "", ""), SystemClock())
        self.core = Core(self.raft, StoreMachine(), "test")
        self.clock = Clock()
        self.folder = folder
        self.backups = Backups(self.core, self.clock, Schedule(folder, "s1", 3600.0, keep))

    async def write(self, *keys: bytes) -> None:
        for key in keys:
            await self.core.propose(StoreCommand(put=put(key, b"v" * 1000)), PutOutcome)

    def names(self) -> list[str]:
        return sorted(path.name for path in self.folder.iterdir())


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


@pytest.fixture
async def member(tmp_path: Path) -> Member1:
    backup_member = Member1(tmp_path / "copies")
    await backup_member.raft.start(backup_member.core.machine)
    await backup_member.write(b"a", b"b")
    return backup_member


async def test_backup_is_complete_private_and_named(member: Member1) -> None:
    assert await member.backups.attempt()
    assert member.names() == ["store-s1-20260504T120000Z-3.snapshot"]
    (backup,) = snapshots.list_backups(member.folder)
    path = Path(backup.file)
    assert mode(path) == 0o600
    assert (backup.member, backup.time, backup.revision) == ("s1", NOON, 3)
    machine, _ = read_file(path, check=True)
    assert b"".join(dump(machine)) == b"".join(dump(member.core.machine))
    figures = member.backups.metrics
    assert (figures.succeeded, figures.revision, figures.size) == (NOON.timestamp(), 3, backup.size)
    assert (figures.taken, figures.failures, figures.failing) == (1, 0, False)


async def test_retention_prunes_only_own_backups(member: Member1) -> None:
    member.folder.mkdir()
    others = ["store-s1-b-20260101T000000Z-9.snapshot", "store-s1-20269901T000000Z-9.snapshot", "notes.txt"]
    for name in others:
        (member.folder / name).write_text("not to be touched")
    # What a crash has left.
    (member.folder / ".store-s1-20260101T000000Z-9.snapshot.part").write_text("half")
    for hour in range(5):
        member.clock.time = NOON + timedelta(hours=hour)
        assert await member.backups.attempt()
    mine = [f"store-s1-20260504T{hour}0000Z-3.snapshot" for hour in (14, 15, 16)]
    assert member.names() == sorted(others + mine)
    # The clock is set back: what was just written is not what is oldest.
    member.clock.time = NOON - timedelta(days=1)
    assert await member.backups.attempt()
    assert member.names() == sorted([*others, "store-s1-20260503T120000Z-3.snapshot", *mine[1:]])


async def test_no_backup_without_quorum(member: Member1) -> None:
    member.raft.set_leader(False)
    assert not await member.backups.attempt()
    assert not member.folder.exists()
    assert member.backups.metrics.failing
    member.raft.set_leader(True)
    assert await member.backups.attempt()
    assert not member.backups.metrics.failing


@pytest.mark.parametrize("where", ["backup.partial=full", "backup.written=raise"])
async def test_failed_backup_leaves_no_file_and_loses_none(member: Member1, where: str) -> None:
    assert await member.backups.attempt()
    held = member.names()
    member.clock.time += timedelta(hours=1)
    with failpoints.enabled(where):
        assert not await member.backups.attempt()
    assert member.names() == held
    assert (member.backups.metrics.failures, member.backups.metrics.failing) == (1, True)
    assert member.backups.metrics.succeeded == NOON.timestamp()
    assert await member.backups.attempt()
    assert len(member.names()) == 2


async def test_backup_does_not_fill_a_low_disk(
    member: Member1, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(backups, "_SPARE_BYTES", 1 << 60)
    assert not await member.backups.attempt()
    assert member.names() == []
    assert "MiB are needed" in caplog.text


async def test_backup_aborts_when_the_state_is_replaced(member: Member1, monkeypatch: pytest.MonkeyPatch) -> None:
    await member.write(*(b"%d" % n for n in range(1000)))
    other = b"".join(dump(StoreMachine()))
    written: list[bytes] = []

    def add(file: BinaryIO, seal: ChecksumTrailer, portion: bytes, sync: bool) -> None:
        if not written:
            # As when a leader's snapshot comes.
            load(member.core.machine, [other])
        written.append(portion)

    monkeypatch.setattr(backups, "_add", add)
    assert not await member.backups.attempt()
    assert len(written) == 1
    assert member.names() == []


async def test_backup_timeout_on_a_hung_folder(member: Member1, monkeypatch: pytest.MonkeyPatch) -> None:
    hanging, timeout, loop = threading.Event(), asyncio.timeout(None), asyncio.get_running_loop()

    def add(file: BinaryIO, seal: ChecksumTrailer, portion: bytes, sync: bool) -> None:
        # The time is up in this step, however slow the disk was in those before it.
        loop.call_soon_threadsafe(timeout.reschedule, 0)
        hanging.wait()

    monkeypatch.setattr(backups, "_add", add)
    monkeypatch.setattr(asyncio, "timeout", {backups._BACKUP_TIMEOUT: timeout}.pop)
    assert not await member.backups.attempt()
    # Compactions take out what the copy would have needed.
    await member.write(b"a")
    keys = member.core.machine.keys
    keys.compact(keys.revision)
    assert len(keys.log) == 1
    hanging.set()
    monkeypatch.undo()
    assert await member.backups.attempt()
    assert member.names() == ["store-s1-20260504T120000Z-4.snapshot"]


async def test_backup_that_fails_verification_is_removed(member: Member1, monkeypatch: pytest.MonkeyPatch) -> None:
    def add(file: BinaryIO, seal: ChecksumTrailer, portion: bytes, sync: bool) -> None:
        seal.add(portion)
        file.write(bytes(len(portion)))

    monkeypatch.setattr(backups, "_add", add)
    assert not await member.backups.attempt()
    assert member.names() == []


def test_backoff_is_capped_by_the_interval(tmp_path: Path) -> None:
    async def scenario() -> None:
        member = Member1(tmp_path)
        times: list[float] = []
        outcomes = [True, False, False, False, False, True, True]

        async def attempt() -> bool:
            times.append(asyncio.get_running_loop().time())
            return outcomes[len(times) - 1] if len(times) < len(outcomes) else True

        member.backups.attempt = attempt  # type: ignore[method-assign] # what is tested is around it
        running = asyncio.create_task(member.backups.run())
        while len(times) < 8:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(1)
        running.cancel()
        waits = [after - before for before, after in itertools.pairwise(times)]
        assert [round(wait) for wait in (waits[0], *waits[5:7])] == [3600] * 3
        for wait, longest in zip(waits[1:5], (15, 30, 60, 120), strict=True):
            assert longest * 0.8 <= wait <= longest

    run_virtual(scenario())


def test_a_jump_of_the_clock_brings_a_backup_forward_but_not_without_end(tmp_path: Path) -> None:
    async def scenario() -> None:
        member, clock = Member1(tmp_path), JumpingClock()
        await member.raft.start(member.core.machine)
        scheduled = Backups(member.core, clock, Schedule(tmp_path, "s1", 3600.0, 12))
        tasks = [asyncio.create_task(work) for work in (scheduled.run(), clock_jumps.watch(clock, clock.monotonic))]
        taken = []
        for days in (0, 0.01, 400, -400, 400, -400):
            clock.jump(timedelta(days=days))
            await asyncio.sleep(60)
            taken.append(scheduled.metrics.taken)
        assert taken == [1, 1, 2, 3, 3, 3]
        await asyncio.sleep(3600)
        clock.jump(timedelta(days=9))
        await asyncio.sleep(60)
        assert scheduled.metrics.taken == 5
        for task in tasks:
            task.cancel()

    run_virtual(scenario())


async def test_a_backup_from_a_clock_that_was_ahead_keeps_its_place(member: Member1) -> None:
    kept = []
    for hours in (0, 9000, 2, 3, 4):
        member.clock.time = NOON + timedelta(hours=hours)
        await member.write(b"c")
        assert await member.backups.attempt()
        kept.append([backup.revision for backup in snapshots.list_backups(member.folder, now=member.clock.time)])
    assert kept == [[4], [4, 5], [4, 5, 6], [5, 6, 7], [6, 7, 8]]


def test_the_schedule_goes_on_after_a_restart() -> None:
    hour = 3600.0
    assert first_wait(NOON, NOON - timedelta(minutes=20), hour) == 2400.0
    assert first_wait(NOON, NOON - timedelta(days=20), hour) == 0.0
    assert first_wait(NOON, NOON + timedelta(days=20), hour) == 0.0


async def test_last_backup_is_known_after_a_restart(member: Member1) -> None:
    assert await member.backups.attempt()
    again = Member1(member.folder)
    again.clock.time = NOON + timedelta(minutes=59)
    running = asyncio.create_task(again.backups.run())
    while not again.backups.metrics.succeeded:  # noqa: ASYNC110 - it says so nowhere else
        await asyncio.sleep(0.001)
    running.cancel()
    assert (again.backups.metrics.succeeded, again.backups.metrics.revision) == (NOON.timestamp(), 3)
    (backup,) = snapshots.list_backups(member.folder)
    assert (again.backups.metrics.taken, again.backups.metrics.size) == (0, backup.size)


def test_names_sort_by_time_and_are_read_back(tmp_path: Path) -> None:
    names = [snapshots.backup_name("a-1", NOON + timedelta(days=n), 10 - n) for n in range(3)]
    for name in names:
        (tmp_path / name).write_bytes(b"12345")
    found = snapshots.list_backups(tmp_path)
    assert [Path(backup.file).name for backup in found] == names == sorted(names)
    assert [(b.member, b.time, b.revision, b.size) for b in found[:1]] == [("a-1", NOON, 10, 5)]
    assert snapshots.list_backups(tmp_path, "a") == []
