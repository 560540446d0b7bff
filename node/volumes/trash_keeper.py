"""Purges what users have deleted when its time is over, or when its disk gets short. It never purges other entries.

An entry's age is counted on the monotonic clock and saved in the entry, so a wall clock that jumps purges nothing.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

from kybern import atomic_file
from kybern.api.helpers.replication import is_replicated
from kybern.clock import Clock
from kybern.config.live import LiveSettings
from kybern.config.rules.thresholds import IMAGE_DISK, IMAGE_INODES, NODE_DISK, NODE_INODES, Threshold
from kybern.formats.trash import FOLDER, Entry, entries_in
from node.volumes import trash
from node.volumes.fs import tree
from node.volumes.fs.prober import PathProber
from node.volumes.interface import Blocking, VolumeError, run_in_thread

log = logging.getLogger(__name__)

_ROOM_INTERVAL = 10.0
_EXPIRY_INTERVAL = 60.0
_SAVE_INTERVAL = 600.0
# An eviction or an allocation waits this long for one purge.
_PURGE_TIMEOUT = 300.0
# An entry stays for this long after it was last read, because its import may still fail.
HOLD_TIMEOUT = 600.0
# Below this free share of a disk, the node warns and removes images.
_MIN_FREE_SHARE = 0.15
# The trash gives way this much earlier, so that it causes neither a warning nor disk pressure.
_MARGIN_SHARE = 0.02
# The file of an entry with its age in seconds.
_AGE = "age"
# An entry has this file once an import has read it.
_READ = "read"


def spare_room(disk: os.statvfs_result, eviction: Mapping[str, Threshold]) -> tuple[int, int]:
    """The bytes and inodes that a disk can take before it is short; negative once it is short. Pure."""

    def reserve(total: int, *signals: str) -> int:
        limits = [eviction[signal].least(total) for signal in signals if signal in eviction]
        return int(max([total * _MIN_FREE_SHARE, *limits]) + total * _MARGIN_SHARE) if total else 0

    return (
        disk.f_bavail * disk.f_frsize - reserve(disk.f_blocks * disk.f_frsize, NODE_DISK, IMAGE_DISK),
        disk.f_favail - reserve(disk.f_files, NODE_INODES, IMAGE_INODES),
    )


class TrashKeeper:
    """Looks after the trash folders that the node has used, and that of `volumes_dir`, which can outlast a reset.

    Methods about one entry raise OSError and VolumeError. The others skip a disk that fails.
    """

    def __init__(
        self,
        data_dir: Path,
        settings: LiveSettings,
        eviction: Mapping[str, Threshold],
        clock: Clock,
        blocking: Blocking = run_in_thread,
    ) -> None:
        self._trash = trash.Trash(data_dir, clock)
        # This is told the claim whose files go before their time, because their disk is short of room.
        self.on_shortage: Callable[[str], None] = lambda _: None
        self._settings = settings
        self._eviction = eviction
        self._clock = clock
        self._blocking = blocking
        self._prober = PathProber(blocking)
        self._slow_prober = PathProber(blocking, _PURGE_TIMEOUT)
        self._disk_locks: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        # These are by the entry's folder. The times are monotonic.
        self._deleted_at: dict[Path, float] = {}
        self._read_at: dict[Path, float] = {}
        self._usage: dict[Path, tuple[int, int]] = {}

    @property
    def retention(self) -> float:
        """The seconds for which deleted data stays."""
        return self._settings.current.volume_trash_ttl

    async def run(self) -> None:
        """Purge what is due, until cancelled."""
        expired_at = saved_at = self._clock.monotonic()
        while True:
            await asyncio.sleep(_ROOM_INTERVAL)
            await self.give_way()
            if (now := self._clock.monotonic()) - expired_at >= _EXPIRY_INTERVAL:
                saves = now - saved_at >= _SAVE_INTERVAL
                await self._expire(saves=saves)
                expired_at, saved_at = now, now if saves else saved_at

    async def give_way(self) -> None:
        """Purge the oldest entries of every disk that is short of room or inodes."""
        for device, folders in (await self._disks()).items():
            with _logging_failure(folders[0]):
                async with self._disk_locks[device]:
                    size, inodes = await self.spare(folders[0])
                    if size < 0 or inodes < 0:
                        await self._free(await self._purgeable(folders), -size, -inodes)

    async def make_room(self, path: Path, free_bytes: int) -> None:
        """Purge the oldest entries until the disk of a path has this many free bytes.

        Nothing is purged if that would not be enough, or any tenant could empty the trash with one huge claim.
        """
        with _logging_failure(path), suppress(FileNotFoundError):
            device = (await self._prober.run(path, path.stat)).st_dev
            async with self._disk_locks[device]:
                disk = await self._prober.run(path, partial(os.statvfs, path))
                if (missing := free_bytes - disk.f_bavail * disk.f_frsize) > 0:
                    entries = await self._purgeable((await self._disks()).get(device, []))
                    if sum([(await self.usage(entry))[0] for entry in entries]) >= missing:
                        await self._free(entries, missing, 0)

    async def entries(self) -> tuple[list[Entry], list[str]]:
        """All entries, and a sentence for each folder that cannot be read."""
        entries, failures = [], []
        for folder in await self._folders():
            try:
                entries += await self._prober.run(folder, partial(entries_in, folder))
            except (OSError, VolumeError) as error:
                failures.append(f"{folder} cannot be read: {error}")
        return entries, failures

    async def spare(self, path: Path) -> tuple[int, int]:
        """`spare_room` for the disk of a path."""
        return spare_room(await self._prober.run(path, partial(os.statvfs, path)), self._eviction)

    async def usage(self, entry: Entry) -> tuple[int, int]:
        """The bytes and inodes that an entry takes; zeros if it cannot be measured, so that it can still be purged."""
        if entry.folder not in self._usage:
            with _logging_failure(entry.folder):
                self._usage[entry.folder] = await self._slow_prober.run(entry.data, partial(tree.usage, entry.data))
        return self._usage.get(entry.folder, (0, 0))

    async def hold(self, entry: Entry) -> None:
        """Keep an entry for `HOLD_TIMEOUT`. The mark on the disk makes a restarted agent do the same."""
        self._read_at[entry.folder] = self._clock.monotonic()
        with suppress(OSError):
            await self._prober.run(entry.folder, (entry.folder / _READ).touch)

    async def set_aside(self, path: Path) -> None:
        """Keep the deleted data of a path until an administrator purges it, because a volume names that path again."""
        folder = path.parent / FOLDER
        with _logging_failure(folder), suppress(FileNotFoundError):
            async with self._disk_locks[(await self._prober.run(folder, folder.stat)).st_dev]:
                await self._prober.run(folder, partial(trash.set_aside_deleted, path))

    async def purge(self, entry: Entry, why: str) -> None:
        """Delete an entry for good."""
        log.info("purging %s: %s", entry.data, why)
        await self._slow_prober.run(entry.folder, partial(trash.purge, entry.folder))
        for table in (self._deleted_at, self._read_at, self._usage):
            table.pop(entry.folder, None)

    async def _folders(self) -> list[Path]:
        folders = {Path(self._settings.current.volumes_dir) / FOLDER}
        with suppress(OSError):
            folders |= await self._blocking(self._trash.folders)
        # A folder inside a replicated volume has no deleted claims, and hangs while that volume is frozen.
        return sorted(folder for folder in folders if not is_replicated(folder))

    async def _disks(self) -> dict[int, list[Path]]:
        """The trash folders by device."""
        disks: dict[int, list[Path]] = {}
        for folder in await self._folders():
            with suppress(OSError, VolumeError):
                disks.setdefault((await self._prober.run(folder, folder.stat)).st_dev, []).append(folder)
        return disks

    async def _purgeable(self, folders: Sequence[Path]) -> list[Entry]:
        """What users have deleted in these folders, the oldest first."""
        entries, now = [], self._clock.monotonic()
        for folder in folders:
            for entry, age, was_read in await self._prober.run(folder, partial(_deleted_in, folder)):
                self._deleted_at.setdefault(entry.folder, now - age)
                if was_read:
                    self._read_at.setdefault(entry.folder, now)
                if not self._is_held(entry):
                    entries.append(entry)
        return sorted(
            entries, key=lambda entry: (self._deleted_at.get(entry.folder, now), entry.record and entry.record.time)
        )

    def _is_held(self, entry: Entry) -> bool:
        return entry.folder in self._read_at and self._clock.monotonic() - self._read_at[entry.folder] < HOLD_TIMEOUT

    async def _free(self, entries: Sequence[Entry], size: int, inodes: int) -> None:
        """Purge entries in order. Their sizes are counted, because some file systems report freed room late."""
        spared = await self._spared(entries, size, inodes)
        for entry in sorted(entries, key=lambda entry: entry.folder in spared):
            if size <= 0 and inodes <= 0:
                return
            freed_size, freed_inodes = await self.usage(entry)
            # An import may have begun meanwhile.
            if not self._is_held(entry):
                with _logging_failure(entry.folder):
                    await self.purge(entry, "its disk is short of room")
                    self.on_shortage(entry.record.claim.key if entry.record and entry.record.claim else entry.data.name)
                    size, inodes = size - freed_size, inodes - freed_inodes

    async def _spared(self, entries: Sequence[Entry], size: int, inodes: int) -> set[Path]:
        """The older entries that can stay, because a larger entry has to go in any case."""
        due, spared = [], set()
        for entry in entries:
            if size <= 0 and inodes <= 0:
                break
            own_size, own_inodes = await self.usage(entry)
            size, inodes = size - own_size, inodes - own_inodes
            due.append((entry.folder, own_size, own_inodes))
        for folder, own_size, own_inodes in reversed(due):
            # An entry that cannot be measured may be the largest.
            if own_inodes and size + own_size <= 0 and inodes + own_inodes <= 0:
                size, inodes = size + own_size, inodes + own_inodes
                spared.add(folder)
        return spared

    async def _expire(self, *, saves: bool) -> None:
        for device, folders in (await self._disks()).items():
            async with self._disk_locks[device]:
                for folder in folders:
                    with _logging_failure(folder):
                        await self._slow_prober.run(folder, partial(trash.finish_purges, folder))
                with _logging_failure(folders[0]):
                    entries, now = await self._purgeable(folders), self._clock.monotonic()
                    for entry, age in [(entry, now - self._deleted_at.get(entry.folder, now)) for entry in entries]:
                        with _logging_failure(entry.folder):
                            if age >= self.retention and not self._is_held(entry):
                                await self.purge(entry, "its time in the trash is over")
                            elif saves:
                                await self._prober.run(entry.folder, partial(_save_age, entry, age))


@contextmanager
def _logging_failure(path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, VolumeError) as error:
        log.warning("the trash at %s cannot be looked after now: %s", path, error)


def _deleted_in(folder: Path) -> list[tuple[Entry, int, bool]]:
    """Each entry that a user has deleted, with its saved age and whether it has been read."""
    return [
        (entry, _saved_age(entry), (entry.folder / _READ).exists()) for entry in entries_in(folder) if entry.is_deleted
    ]


def _saved_age(entry: Entry) -> int:
    try:
        return int((entry.folder / _AGE).read_text())
    except (OSError, ValueError):
        return 0


def _save_age(entry: Entry, age: float) -> None:
    if entry.data.is_dir():
        atomic_file.write(entry.folder / _AGE, b"%d" % age)
