"""Purges what users have deleted when its time is over, and offers it to the disk's owner. Other entries always stay.

An entry's age is counted on the monotonic clock and saved in the entry, so a wall clock that jumps purges nothing.
"""

from __future__ import annotations

import asyncio
import errno
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from typing_extensions import override

from kybern import atomic_file, presence
from kybern.api.errors import StatusError
from kybern.api.records.replication import is_replicated
from kybern.clock import Clock, until_tick
from kybern.config.live import LiveSettings
from kybern.config.retention import TRASH_TTL
from kybern.formats.trash import FOLDER, Entry, entries_in
from node.disk.owner import DiskOwner, Holder
from node.disk.policy import Amount, Hold, Item, Kind
from node.volumes import trash, trash_gate
from node.volumes.fs import tree
from node.volumes.fs.prober import PathProber, as_os_error
from node.volumes.interface import Blocking, VolumeError, run_in_thread
from node.volumes.overfull import OverfullClaims
from node.volumes.trash_holds import Holds, holds_for, share_of

log = logging.getLogger(__name__)

_COMPARE_INTERVAL = 30.0
# A comparison asks for this many volumes by name.
_LOOKUPS = 4
_EXPIRY_INTERVAL = 60.0
_SAVE_INTERVAL = 600.0
# An eviction or an allocation waits this long for one purge.
_PURGE_TIMEOUT = 300.0
# An entry stays for this long after it was last read, because its import may still fail.
HOLD_TIMEOUT = 600.0
# The file of an entry with its age in seconds.
_AGE = "age"
# An entry has this file once an import has read it.
_READ = "read"
# Entries that the agent first sees together are ordered by giving each this many seconds more than the next.
_TIE_BREAK = 1e-6


@dataclass(slots=True)
class _Transfer:
    holds: Holds
    # On the monotonic clock; None while it runs.
    ended_at: float | None = None


class TrashKeeper(Holder):
    """Looks after the trash folders that the node has used, and that of `volumes_dir`, which can outlast a reset.

    Methods about one entry raise OSError and VolumeError. The others skip a disk that fails.
    """

    def __init__(
        self,
        data_dir: Path,
        settings: LiveSettings,
        disk: DiskOwner,
        records: trash_gate.Records,
        clock: Clock,
        blocking: Blocking = run_in_thread,
        usage: Callable[[Path], tuple[int, int]] = tree.usage,
    ) -> None:
        self.trash = trash.Trash(data_dir, clock)
        self.disk = disk
        self.overfull = OverfullClaims(disk, records, self.measure, clock)
        # This is told the claim whose files go before their time, because their disk is low on space.
        self.on_shortage: Callable[[str], None] = lambda _: None
        # Why the last comparison with the records has failed; empty if it has not.
        self.closed = ""
        self._settings = settings
        self._records = records
        self._clock = clock
        self._blocking = blocking
        self._measure = usage
        self._prober = PathProber(blocking)
        self._slow_prober = PathProber(blocking, _PURGE_TIMEOUT)
        self._next_lookup = 0
        self._transfers: dict[Path, _Transfer] = {}
        # These are by the entry's folder. The times are monotonic.
        self._turns: defaultdict[Path, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._deleted_at: dict[Path, float] = {}
        self._read_at: dict[Path, float] = {}
        self._usage: dict[Path, Amount] = {}
        disk.add(self)

    @property
    def retention(self) -> float:
        """The seconds for which deleted data stays."""
        return self._settings.retention.in_force(TRASH_TTL)

    @property
    def settings(self) -> LiveSettings:
        """The settings that the keeper follows."""
        return self._settings

    async def run(self) -> None:
        """Set aside what a restored store has brought back, and purge what has expired, until cancelled."""
        expired_at = saved_at = self._clock.monotonic()
        while True:
            with suppress(OSError):
                await self.compare()
            if (now := self._clock.monotonic()) - expired_at >= _EXPIRY_INTERVAL:
                saves = now - saved_at >= _SAVE_INTERVAL
                await self._expire(saves=saves)
                expired_at, saved_at = now, now if saves else saved_at
            await asyncio.sleep(until_tick(_COMPARE_INTERVAL))

    async def compare(self) -> None:
        """Compare all entries with the cluster's records. Raises OSError if those cannot be read.

        A few of them, in turn, are also looked for on other nodes, so that they are reported before their time is over.
        """
        deleted = [entry for entry in (await self.entries())[0] if entry.is_deleted]
        self._next_lookup = self._next_lookup if self._next_lookup < len(deleted) else 0
        asked = deleted[self._next_lookup :][:_LOOKUPS]
        self._next_lookup += _LOOKUPS
        await self._through_gate(deleted, everywhere=asked)

    async def entries(self, read: Callable[[Path], list[Entry]] = entries_in) -> tuple[list[Entry], list[str]]:
        """All entries that `read` finds in the trash folders, and a sentence for each folder that cannot be read."""
        entries, failures = [], []
        for folder in await self.folders():
            try:
                entries += await self._prober.run(folder, partial(read, folder))
            except (OSError, VolumeError) as error:
                failures.append(f"{folder} cannot be read: {error}")
        return entries, failures

    async def undeleting(self) -> list[Entry]:
        """The entries whose undelete has not taken effect. No claim has their data, so it still counts as deleted."""
        entries, _ = await self.entries(trash.unconfirmed_in)
        # In doubt an entry stays, so that no command takes its claim for one that never had data.
        with suppress(OSError, VolumeError, StatusError):
            volumes = await self._records(()) if entries else []
            for entry in list(entries):
                if trash_gate.is_in_use(await self._prober.run(entry.folder, partial(trash.target_of, entry)), volumes):
                    entries.remove(entry)
        return entries

    async def usage(self, entry: Entry) -> Amount:
        """The room that an entry takes; zeros if it cannot be measured, so that it can still be purged."""
        if entry.folder not in self._usage:
            with _logging_failure(entry.folder):
                self._usage[entry.folder] = await self.measure(entry.data)
        return self._usage.get(entry.folder, Amount())

    async def measure(self, directory: Path) -> Amount:
        """The room that a directory takes."""
        return Amount(*await self._slow_prober.run(directory, partial(self._measure, directory)))

    async def hold(self, entry: Entry) -> None:
        """Keep an entry for `HOLD_TIMEOUT`. The mark on the disk makes a restarted agent do the same."""
        self._read_at[entry.folder] = self._clock.monotonic()
        with suppress(OSError):
            await self._prober.run(entry.folder, (entry.folder / _READ).touch)

    async def purge(self, entry: Entry, why: str) -> None:
        """Delete an entry for good, because an administrator has asked for it."""
        async with self._turns[entry.folder]:
            await self._purge(entry, why)

    async def undelete(self, entry: Entry, path: Path, identity: str) -> None:
        """Rename an entry's files to the target of a transfer."""
        async with self._turns[entry.folder]:
            await self._prober.run(path, partial(trash.undelete, entry, path, identity))

    # --- transfers

    @asynccontextmanager
    async def receiving(self, holds: Holds) -> AsyncIterator[None]:
        """Hold entries while the block fills a directory, and afterwards for the rest of their time."""
        self._forget_transfers()
        # This transfer replaces the target of the volume's earlier ones, whose files would be counted twice.
        for path, earlier in list(self._transfers.items()):
            if earlier.ended_at is not None and _volume_in(path) == _volume_in(holds.path):
                del self._transfers[path]
        transfer = self._transfers[holds.path] = _Transfer(holds)
        try:
            for folder in holds.held:
                await self._set_hold(folder, Hold.FIRM)
            yield
            for folder in holds.released:
                await self._set_hold(folder, Hold.NONE)
        except BaseException:
            self._transfers.pop(holds.path, None)
            raise
        finally:
            transfer.ended_at = self._clock.monotonic()
            for folder in holds.held:
                await self._set_hold(folder, await self.hold_after_transfer(folder))

    @asynccontextmanager
    async def allocating(self, folder: Path, claim: str) -> AsyncIterator[None]:
        """As `receiving`, while the block allocates the replicated copy into which a `NAMESPACE/CLAIM` is restored."""
        path, (entries, _) = folder.with_name(f"copy_{claim.replace('/', '_')}"), await self.entries()
        async with self.receiving(replace(holds_for(path, entries, since=self._clock.now()), released=frozenset())):
            yield

    async def hold_after_transfer(self, path: Path) -> Hold:
        """How the entries on a disk are held once a transfer is done. A later shortage is not the transfer's doing."""
        with suppress(OSError):
            if await self.disk.is_ample(path):
                return Hold.SOFT
        return Hold.FIRM

    async def replaced_by(self, path: Path) -> Amount:
        """The room of the volume's other directories beside a transfer's target, which the trash is going to get."""
        total, prefix = Amount(), f"{_volume_in(path)}_"
        with _logging_failure(path), suppress(FileNotFoundError):
            for other in await self._prober.run(path.parent, lambda: list(path.parent.iterdir())):
                if other != path and other.name.startswith(prefix) and self.retention:
                    total += await self.measure(other)
        return total

    def _forget_transfers(self) -> None:
        # The master stops the claim's pods before it has the replaced files moved to the trash.
        since = self._clock.monotonic() - HOLD_TIMEOUT
        self._transfers = {
            path: one for path, one in self._transfers.items() if one.ended_at is None or one.ended_at > since
        }

    async def _set_hold(self, folder: Path, hold: Hold) -> None:
        with _logging_failure(folder), suppress(FileNotFoundError):
            await self._prober.run(folder, partial(trash.set_hold, folder, hold))

    # --- what the disk's owner asks

    @override
    async def folders(self) -> list[Path]:
        folders = {Path(self._settings.current.volumes_dir) / FOLDER}
        with suppress(OSError):
            folders |= await self._blocking(self.trash.folders)
        # A folder inside a replicated volume has no deleted claims, and hangs while that volume is frozen.
        return sorted(folder for folder in folders if not is_replicated(folder))

    @override
    async def offers(self, folder: Path) -> list[Item]:
        with as_os_error():
            holds = await self._deleted(folder)
            entries, now = await self._through_gate(list(holds)), self._clock.monotonic()
        items = []
        for rank, entry in enumerate(entries):
            age = now - self._deleted_at.get(entry.folder, now) - rank * _TIE_BREAK
            amount = await self.usage(entry)
            items.append(Item(Kind.TRASH, str(entry.folder), amount, age, share_of(entry), holds[entry]))
        self._forget_transfers()
        for path, transfer in list(self._transfers.items()):
            is_running = transfer.ended_at is None
            items = transfer.holds.applied_to(items) if is_running else list(map(transfer.holds.share_of, items))
            if path.parent == folder.parent:
                items.append(transfer.holds.stand_in(await self.replaced_by(path)))
        return [replace(item, hold=Hold.FIRM) if self._is_held(Path(item.key)) else item for item in items]

    @override
    async def remove(self, item: Item) -> bool:
        folder = Path(item.key)
        with as_os_error():
            entry = next((entry for entry in await self._deleted(folder.parent) if entry.folder == folder), None)
            if entry is None or not await self._purge_if_free(entry, "its disk is low on space", item.hold):
                return False
        claim = entry.record.claim.key if entry.record and entry.record.claim else entry.data.name
        if item.age < self.retention:
            self.on_shortage(claim)
            await self._blocking(partial(self.trash.note_loss, claim))
        return True

    # --- purging

    async def _through_gate(self, entries: Sequence[Entry], *, everywhere: Sequence[Entry] = ()) -> list[Entry]:
        """The deleted entries that the records allow to go. The others are set aside. Raises OSError.

        The entries must have been listed first, or the records could be from before a volume gave its directory up.
        For the entries in `everywhere`, the volumes of other nodes count too, which takes a request for each.
        """
        names = [name for entry in everywhere if (name := trash_gate.volume_of(entry))]
        try:
            volumes = await self._records(names) if entries else []
        except StatusError as error:
            self.closed = error.message
            raise OSError(errno.EAGAIN, f"the cluster's records cannot be read: {error.message}") from error
        self.closed, revived = "", trash_gate.revived(entries, volumes)
        for entry in revived:
            with _logging_failure(entry.folder):
                await self._prober.run(entry.folder, partial(trash.set_aside, entry))
        return [entry for entry in entries if entry not in revived]

    async def _purge_if_free(self, entry: Entry, why: str, hold: Hold | None = None) -> bool:
        """Purge an entry unless the gate keeps it, or a transfer has got to it since it was chosen with `hold`."""
        async with self._turns[entry.folder]:
            if not await self._through_gate([entry], everywhere=[entry]):
                return False
            running = [one.holds for one in self._transfers.values() if one.ended_at is None]
            now = await self._prober.run(entry.folder, partial(trash.hold_of, entry))
            is_released = any(entry.folder in holds.released for holds in running)
            if now is None or self._is_held(entry.folder) or (hold and now is Hold.FIRM and not is_released):
                return False
            await self._purge(entry, why)
        return True

    async def _purge(self, entry: Entry, why: str) -> None:
        log.info("purging %s: %s", entry.data, why)
        await self._slow_prober.run(entry.folder, partial(trash.purge, entry.folder))
        self._forget(entry.folder)

    def _forget(self, folder: Path) -> None:
        for table in (self._deleted_at, self._read_at, self._usage, self._turns):
            table.pop(folder, None)

    async def _deleted(self, folder: Path) -> dict[Entry, Hold]:
        """What users have deleted in a trash folder, the oldest first, each with the hold that is on the disk."""
        holds, now = {}, self._clock.monotonic()
        for entry, age, was_read, hold in await self._prober.run(folder, partial(_deleted_in, folder)):
            self._deleted_at.setdefault(entry.folder, now - age)
            if was_read:
                self._read_at.setdefault(entry.folder, now)
            holds[entry] = hold or Hold.NONE
        order = sorted(holds, key=lambda entry: (self._deleted_at[entry.folder], entry.record and entry.record.time))
        return {entry: holds[entry] for entry in order}

    def _is_held(self, folder: Path) -> bool:
        """Whether an entry is being read, or a transfer that holds it runs. A full disk may lack the marks."""
        is_read = folder in self._read_at and self._clock.monotonic() - self._read_at[folder] < HOLD_TIMEOUT
        return is_read or any(one.ended_at is None and folder in one.holds.held for one in self._transfers.values())

    async def _expire(self, *, saves: bool) -> None:
        for folder in await self.folders():
            with _logging_failure(folder):
                for gone in await self._slow_prober.run(folder, partial(self.trash.tidy, folder, self.retention)):
                    self._forget(gone)
            with _logging_failure(folder):
                entries, now = await self._deleted(folder), self._clock.monotonic()
                for entry, age in [(entry, now - self._deleted_at.get(entry.folder, now)) for entry in entries]:
                    with _logging_failure(entry.folder):
                        if saves:
                            await self._prober.run(entry.folder, partial(_save_age, entry, age))
                    with _logging_failure(entry.folder):
                        if age >= self.retention and not self.closed:
                            await self._purge_if_free(entry, "its time in the trash is over")


def _volume_in(directory: Path) -> str:
    return directory.name.partition("_")[0]


@contextmanager
def _logging_failure(path: Path) -> Iterator[None]:
    try:
        yield
    except (OSError, VolumeError) as error:
        log.warning("the trash at %s cannot be looked after now: %s", path, error)


def _deleted_in(folder: Path) -> list[tuple[Entry, int, bool, Hold | None]]:
    """Each entry that a user has deleted, with its saved age, whether it has been read, and its hold."""
    deleted = (entry for entry in entries_in(folder) if entry.is_deleted)
    return [
        (entry, _saved_age(entry), presence.exists(entry.folder / _READ), trash.hold_of(entry)) for entry in deleted
    ]


def _saved_age(entry: Entry) -> int:
    try:
        return int((entry.folder / _AGE).read_text())
    except (OSError, ValueError):
        return 0


def _save_age(entry: Entry, age: float) -> None:
    if presence.is_dir(entry.data):
        atomic_file.write(entry.folder / _AGE, b"%d" % age)
