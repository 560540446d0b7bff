"""Begins a new epoch when history has gone back, or may have: the revision jumps past all that a client can have seen.

The new revision is the time in microseconds, because a fresh machine knows nothing else about the lost history. Members
are restored one by one, at different times, so they agree on it through the log, before they serve anything.

Writes `host` in the data directory, and `NAME.epoch` among the backups or else beside the data directory.
"""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

from typing_extensions import override

from kybern import atomic_file
from kybern.clock import Clock, SystemClock
from kybern.config.models import StoreConfig
from kybern.pb.v1.store_pipe_pb2 import StoreCommand, StoreEpoch
from store.mvcc.state_machine import StoreMachine
from store.raft.interface import StateMachine
from store.raft.node import RaftNode

log = logging.getLogger(__name__)

# Revisions skipped when the clock is of no use: more than a store writes after a backup.
FALLBACK_BUMP = 1_000_000_000
# The year 2112. Later times are wrong, and would use up the room below 2^53, where JavaScript's integers end.
MAX_CLOCK = 1 << 52
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
# The backups may be on a share that hangs.
_FILE_TIMEOUT = 2.0


def first_revision(now: int, revision: int, written: int, last_epoch: int) -> int:
    """The revision at which an epoch begins. Times are microseconds since 1970.

    Args:
        now: This machine's clock.
        revision: The state's revision.
        written: When the state was last changed; 0 if that is not known.
        last_epoch: Where the latest epoch on this machine began; 0 if that is not known.
    """
    if now > MAX_CLOCK:
        now = 0
    first = now
    if revision >= now:
        # With its age, so that the same backup does not lead to the same revisions twice.
        first = revision + FALLBACK_BUMP + (max(0, now - written) if written else 0)
    return max(first, last_epoch + FALLBACK_BUMP) if last_epoch >= now else first


class EpochNode(RaftNode):
    """A member that holds back reads and writes until an epoch that is due has begun."""

    _machine: StoreMachine

    def __init__(self, config: StoreConfig, wall_clock: Clock | None = None) -> None:
        super().__init__(config)
        self._wall_clock = wall_clock or SystemClock()
        self._epoch_file = (config.backup_directory or config.data_dir.parent) / f"{config.name}.epoch"
        self._epoch_checked = False
        self._epoch_check = asyncio.Lock()

    @override
    async def start(self, machine: StateMachine) -> None:
        assert isinstance(machine, StoreMachine)  # noqa: S101 - for the type checker
        self._machine = machine
        await super().start(machine)

    @override
    async def propose(self, command: bytes) -> object:
        if not self._epoch_checked:
            await self.read_barrier()
        return await super().propose(command)

    @override
    async def read_barrier(self) -> None:
        await super().read_barrier()
        if not self._epoch_checked:
            async with self._epoch_check:
                if not self._epoch_checked:
                    await self._check_epoch()
                    self._epoch_checked = True

    async def _check_epoch(self) -> None:
        machine, data_dir = self._machine, self._config.data_dir
        # A member with peers learns from them that it was set back, and catches up.
        if machine.restored or (len(self.status().members) == 1 and await asyncio.to_thread(_may_be_copy, data_dir)):
            restored = machine.restored
            now = int(self._wall_clock.now().timestamp() * 1_000_000)
            last_epoch = await self._last_epoch()
            revision = first_revision(now, machine.keys.revision, machine.now_ms * 1000, last_epoch)
            command = StoreCommand(epoch=StoreEpoch(revision=revision, restored=restored))
            await super().propose(command.SerializeToString())
        if machine.new_epoch:
            log.info("a new epoch has begun at revision %d; clients will list again", machine.new_epoch)
            await self._remember_epoch(machine.new_epoch)
        try:
            await asyncio.to_thread(_mark_as_original, data_dir)
        except OSError as error:
            log.warning("cannot write to %s: %s", data_dir, error)

    async def _last_epoch(self) -> int:
        try:
            async with asyncio.timeout(_FILE_TIMEOUT):
                revision = int(await asyncio.to_thread(self._epoch_file.read_text))
        except FileNotFoundError:
            return 0
        except (OSError, ValueError) as error:
            log.warning("cannot read %s, so the new epoch depends on the clock alone: %r", self._epoch_file, error)
            return 0
        return revision if revision < 2 * MAX_CLOCK else 0

    async def _remember_epoch(self, revision: int) -> None:
        def write() -> None:
            atomic_file.make_directories(self._epoch_file.parent, mode=0o700)
            atomic_file.write(self._epoch_file, b"%d\n" % revision)

        try:
            async with asyncio.timeout(_FILE_TIMEOUT):
                await asyncio.to_thread(write)
        except OSError as error:
            log.warning("cannot write %s, so the next epoch depends on the clock alone: %r", self._epoch_file, error)


def _fingerprint(data_dir: Path) -> bytes:
    """Changes when the files are copied, as no tool keeps a ctime, and when the machine boots, as from a snapshot."""
    boot = _BOOT_ID.read_bytes().strip() if _BOOT_ID.exists() else b""
    return b"%b %d\n" % (boot, (data_dir / "identity.json").stat().st_ctime_ns)


def _may_be_copy(data_dir: Path) -> bool:
    try:
        return (data_dir / "host").read_bytes() != _fingerprint(data_dir)
    except FileNotFoundError:
        return False
    except OSError:
        return True


def _mark_as_original(data_dir: Path) -> None:
    # Or rsync would leave the file alone when it puts a copy back.
    (data_dir / "identity.json").touch()
    atomic_file.write(data_dir / "host", _fingerprint(data_dir))
