"""Scheduled backups, for recovery after quorum is lost.

Each member backs up its own state, so losing a host loses only its backups and no coordination is needed. A backup
costs about as much as a Raft snapshot. A member takes none unless a quorum confirms that its state is current.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO, TypeVar

from kybern import atomic_file, clock_jumps
from kybern.backoff import Backoff
from kybern.clock import Clock, is_from_the_future
from kybern.formats import snapshots
from kybern.formats.snapshots import Backup, ChecksumTrailer, InvalidSnapshotError
from store.mvcc.dump import dump
from store.raft import failpoints
from store.raft.interface import RaftUnavailableError
from store.raft.pacing import paced
from store.server.core import Core

log = logging.getLogger(__name__)

R = TypeVar("R")

# Seconds after a failure, then twice as long each time.
_RETRY_DELAY = 15.0
_MAX_RETRY_DELAY = 1800.0
# Space kept free for the log, which may share the disk; a full disk stops the member.
_SPARE_BYTES = 64 << 20
_SYNC_BYTES = 8 << 20
# Backup timeout in seconds; compaction frees nothing while one is running.
_BACKUP_TIMEOUT = 600.0
# How many backups in a row jumps of the clock may bring forward. A clock that keeps jumping must not push all older
# backups out.
_MAX_EARLY = 2


@dataclass(frozen=True, slots=True)
class Schedule:
    """The backup folder, the interval in seconds, and how many backups this member keeps."""

    folder: Path
    member: str
    interval: float
    keep: int


class Backups:
    """Writes and prunes one member's backups. `run` lasts as long as the member and never raises."""

    def __init__(self, core: Core, clock: Clock, schedule: Schedule) -> None:
        self._core = core
        self._clock = clock
        self._schedule = schedule
        self._backoff = Backoff(base=min(_RETRY_DELAY, schedule.interval), cap=min(_MAX_RETRY_DELAY, schedule.interval))
        # A dedicated thread, since a network folder may hang.
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="store-backup")
        # Counts how often a leader's snapshot replaced the state.
        self._replaced = 0
        self._early = 0
        core.machine.on_loaded(self._on_loaded)
        self.metrics = core.backups
        self.metrics.interval = schedule.interval

    async def run(self) -> None:
        """Write a backup whenever one is due."""
        jumped = asyncio.Event()
        try:
            with clock_jumps.waking(jumped.set):
                wait = await self._run(self._first_wait)
                while True:
                    await self._sleep(wait, jumped)
                    wait = self._schedule.interval if await self.attempt() else self._backoff.next()
        finally:
            self._executor.shutdown(wait=False)

    async def attempt(self) -> bool:
        """Write a backup and prune old ones; returns whether it succeeded. Failures are logged and counted."""
        began = time.monotonic()
        try:
            backup = await self._take()
        except asyncio.CancelledError:
            raise
        except RaftUnavailableError:
            self._failed("no quorum says that this member's state is current")
        except TimeoutError:
            self._failed(f"it took longer than {_BACKUP_TIMEOUT:.0f} s")
        except OSError as error:
            self._failed(error.strerror or str(error))
        except Exception as error:
            self._failed(str(error) or type(error).__name__)
        else:
            self._succeeded(backup, time.monotonic() - began)
            return True
        return False

    # --- internals

    async def _sleep(self, seconds: float, jumped: asyncio.Event) -> None:
        """Sleep, but only until a jump of the clock leaves the last backup overdue or in the future."""
        try:
            async with asyncio.timeout(seconds):
                while True:
                    await jumped.wait()
                    jumped.clear()
                    last = datetime.fromtimestamp(self.metrics.succeeded, UTC)
                    if self._early < _MAX_EARLY and not first_wait(self._clock.now(), last, self._schedule.interval):
                        self._early += 1
                        return
        except TimeoutError:
            self._early = 0

    def _first_wait(self) -> float:
        """Resume the schedule from before the restart."""
        schedule = self._schedule
        try:
            existing = snapshots.list_backups(schedule.folder, schedule.member, self._clock.now())
        except OSError:
            return 0.0
        if not existing:
            return 0.0
        last = existing[-1]
        self.metrics.succeeded, self.metrics.revision, self.metrics.size = (
            last.time.timestamp(),
            last.revision,
            last.size,
        )
        return first_wait(self._clock.now(), last.time, schedule.interval)

    async def _take(self) -> Backup:
        await self._core.raft.read_barrier()
        # No awaits until the dump starts, so that the name matches the state.
        keys, when, schedule = self._core.machine.keys, self._clock.now(), self._schedule
        revision, need, state = keys.revision, keys.footprint + _SPARE_BYTES, self._replaced
        path = schedule.folder / snapshots.backup_name(schedule.member, when, revision)
        with closing(dump(self._core.machine)) as chunks:
            async with asyncio.timeout(_BACKUP_TIMEOUT):
                await self._run(self._prepare, path, need)
                size = await self._write(path, self._of(state, chunks))
        await self._run(self._prune, path)
        return Backup(str(path), schedule.member, when, revision, size)

    async def _write(self, path: Path, chunks: Iterator[bytes]) -> int:
        """Write a file atomically and return its size."""
        part = path.with_name(f".{path.name}.part")
        file = await self._run(_create, part)
        try:
            seal, unsynced = ChecksumTrailer(), 0
            async for chunk in paced(chunks):
                unsynced += len(chunk)
                await self._run(_add, file, seal, chunk, unsynced >= _SYNC_BYTES)
                unsynced %= _SYNC_BYTES
            return await self._run(_finish, file, seal, part, path)
        except Exception:
            await self._run(_discard, file, part)
            raise
        except BaseException:
            # Aborted: do not wait for the thread, which may still be busy.
            self._executor.submit(_discard, file, part)
            raise

    async def _run(self, call: Callable[..., R], *arguments: object) -> R:
        return await asyncio.get_running_loop().run_in_executor(self._executor, call, *arguments)

    def _on_loaded(self) -> None:
        self._replaced += 1

    def _of(self, state: int, chunks: Iterator[bytes]) -> Iterator[bytes]:
        """Yield the chunks as long as the replacement counter still equals `state`."""
        for chunk in chunks:
            if self._replaced != state:
                raise RuntimeError("a leader's snapshot replaced the state meanwhile")
            yield chunk

    def _prepare(self, path: Path, need: int) -> None:
        """Free space and check that there is enough."""
        folder = path.parent
        atomic_file.make_directories(folder, mode=0o700)
        for left in folder.iterdir():
            # Members may share the folder, and one's name may begin with another's.
            name = left.name.removeprefix(".").removesuffix(".part")
            if left.name == f".{name}.part" and snapshots.member_of(name) == self._schedule.member:
                left.unlink()
        filesystem = os.statvfs(folder)
        free = filesystem.f_bavail * filesystem.f_frsize
        if free < need:
            raise OSError(errno.ENOSPC, f"{folder} has {free >> 20} MiB left, and up to {need >> 20} MiB are needed")

    def _prune(self, newest: Path) -> None:
        schedule = self._schedule
        existing = snapshots.list_backups(schedule.folder, schedule.member, self._clock.now())
        # Always keep the new backup, even if the clock has gone back.
        old = [Path(backup.file) for backup in existing if Path(backup.file) != newest]
        for path in old[: max(0, len(old) + 1 - schedule.keep)]:
            path.unlink()
            log.info("removed the backup %s", path)
        atomic_file.sync_directory(schedule.folder)

    def _succeeded(self, backup: Backup, seconds: float) -> None:
        self._backoff.reset()
        metrics = self.metrics
        metrics.succeeded, metrics.revision, metrics.size = backup.time.timestamp(), backup.revision, backup.size
        metrics.seconds, metrics.taken, metrics.failing = seconds, metrics.taken + 1, False
        log.info("wrote the backup %s (%d bytes) in %.1f s", backup.file, backup.size, seconds)

    def _failed(self, reason: str) -> None:
        self.metrics.failures += 1
        self.metrics.failing, self.metrics.error = True, reason
        log.error("no backup could be written into %s: %s", self._schedule.folder, reason)


def first_wait(now: datetime, last: datetime, interval: float) -> float:
    """Seconds until the next backup. `last`, the previous start time, may come from a wrong clock."""
    if is_from_the_future(last, now):
        return 0.0
    return min(max(0.0, interval - (now - last).total_seconds()), interval)


def _create(path: Path) -> BinaryIO:
    # It holds all secrets of the cluster.
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    return open(descriptor, "wb")  # noqa: PTH123 - a descriptor has no path; `_take` closes it


def _discard(file: BinaryIO, part: Path) -> None:
    """Remove an unfinished file."""
    with suppress(OSError, ValueError):
        file.close()
    part.unlink(missing_ok=True)


def _add(file: BinaryIO, seal: ChecksumTrailer, chunk: bytes, sync: bool) -> None:
    seal.add(chunk)
    file.write(chunk)
    failpoints.hit("backup.partial")
    if sync:
        # The log's fdatasync must not wait behind all of it.
        file.flush()
        os.fdatasync(file.fileno())


def _finish(file: BinaryIO, seal: ChecksumTrailer, part: Path, path: Path) -> int:
    """Sync, verify and rename the file; returns its size."""
    file.write(seal.end())
    file.flush()
    os.fsync(file.fileno())
    size = file.tell()
    file.close()
    failpoints.hit("backup.written")
    try:
        snapshots.verify(part)
    except InvalidSnapshotError as error:
        raise OSError(errno.EIO, f"the written file failed verification: {error}") from error
    part.replace(path)
    atomic_file.sync_directory(path.parent)
    failpoints.hit("backup.done")
    return size
