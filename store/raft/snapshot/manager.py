"""Snapshots of one member: taken periodically, sent to followers, installed from a leader.

In this order, so that a crash in between loses nothing: write, fsync, rename, fsync of the directory, and only then is
the log trimmed. A snapshot is made from the machine's `dump` in chunks between turns of the loop, which has at least
half of its time for other work; files are written in a thread.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from kybern.tasks import spawn, stop
from store.raft import failpoints, messages
from store.raft.configuration import Configuration
from store.raft.consensus.replication import HardenedRaft
from store.raft.interface import StateMachine
from store.raft.membership.cluster_version import unsupported
from store.raft.pacing import paced
from store.raft.snapshot.files import (
    CorruptSnapshotError,
    Header,
    SnapshotFile,
    SnapshotWriter,
)
from store.raft.snapshot.local import LocalSnapshots
from store.raft.snapshot.transfer import Receiver, Sender
from store.raft.storage.disk_writer import DiskWriter

log = logging.getLogger(__name__)

# Seconds after which a snapshot that could not be written is tried again.
_RETRY_INTERVAL = 30.0
# Time limit for the final snapshot at shutdown, in seconds.
_FINAL_SNAPSHOT_TIMEOUT = 10.0


@dataclass(frozen=True, slots=True)
class Position:
    """What goes into a snapshot's header besides the log's index and term."""

    command_index: int
    now_ms: int
    configuration: Configuration


class SnapshotOwner(Protocol):
    """Callbacks to the replica."""

    def position(self) -> Position:
        """As of the last entry that was applied."""
        ...

    def restored(self, header: Header) -> None:
        """A snapshot replaced the state."""
        ...

    def snapshot_failed(self, error: Exception) -> None:
        """Report a fatal error."""
        ...


class SnapshotManager:
    """Manages one member's snapshots. Called on the loop."""

    def __init__(
        self,
        config: StoreConfig,
        local: LocalSnapshots,
        machine: StateMachine,
        raft: HardenedRaft,
        disk: DiskWriter,
        send: Callable[[str, messages.Message], bool],
        owner: SnapshotOwner,
    ) -> None:
        self._config = config
        self._local = local
        self._directory = local.directory
        self._machine = machine
        self._raft = raft
        self._journal = raft.journal
        self._disk = disk
        self._owner = owner
        self._sender = Sender(raft, send, time.monotonic, config.election_timeout_max)
        self._receiver = Receiver(raft, local.directory, local.executor, send, self._install, config.cluster_name)
        self._task: asyncio.Task[None] | None = None
        # Log bytes since the last snapshot.
        self._bytes = 0
        self._entries = 0
        self._not_before = 0.0
        self._stopping = False
        self.taken = 0
        self.seconds = 0.0
        self.failures = 0

    async def stop(self, *, last: bool = False) -> None:
        """Stop all work; unfinished files are removed at the next start.

        With `last`, first take or finish a snapshot if replaying the log would slow down the next start.
        """
        await self._sender.stop()
        await self._receiver.stop()
        if last:
            self._stopping = True
            if self._task is None and self._shortens_replay() and not self._raft.paused:
                self._begin(self._config.snapshot_keep_entries)
            if self._task is not None:
                await asyncio.wait([self._task], timeout=_FINAL_SNAPSHOT_TIMEOUT)
        await self._cancel_snapshot()
        await self._local.close()

    # --- while it runs

    def applied(self, size: int) -> None:
        """Record the size of an applied entry."""
        self._bytes += size
        self._entries += 1

    async def take_now(self) -> None:
        """Take a snapshot, and keep no log for members that lag. If that fails, the log stays."""
        # One that is under way has an earlier state.
        while self._task is not None:
            await asyncio.wait([self._task])
        if not (self._raft.paused or self._stopping):
            await asyncio.wait([self._begin(keep=0)])

    def turn(self) -> None:
        """Begin what is due."""
        self._sender.advance(self._local.newest)
        if self._task is None and self._due():
            self._begin(self._config.snapshot_keep_entries)

    def on_part(self, peer: str, message: messages.SnapshotPart) -> None:
        """A part of a leader's snapshot."""
        self._receiver.part(peer, message)

    def on_reply(self, peer: str, message: messages.SnapshotReply) -> None:
        """A follower's answer to one."""
        self._sender.reply(peer, message)

    def metrics(self) -> dict[str, float]:
        """Counters and gauges."""
        newest = self._local.newest
        return {
            "snapshots_taken": float(self.taken),
            "snapshot_seconds": self.seconds,
            "snapshot_failures": float(self.failures),
            "snapshot_index": float(newest.header.index) if newest else 0.0,
            "snapshot_bytes": float(newest.size) if newest else 0.0,
            "snapshots_sent": float(self._sender.finished),
            "snapshot_bytes_sent": float(self._sender.bytes_sent),
            "snapshots_installed": float(self._receiver.installed),
        }

    # --- taking one

    def _due(self) -> bool:
        threshold = max(self._config.snapshot_log_bytes, self._local.newest.size if self._local.newest else 0)
        grown = self._bytes >= threshold or self._entries >= self._config.snapshot_entries
        return grown and time.monotonic() >= self._not_before and not self._raft.paused

    def _shortens_replay(self) -> bool:
        """Whether a new snapshot would load faster than the current one plus the log after it."""
        size = self._local.newest.size if self._local.newest else 0
        return self._bytes >= max(self._config.snapshot_log_bytes // 4, size // 8)

    def _begin(self, keep: int) -> asyncio.Task[None]:
        """Begin a snapshot, after which up to `keep` of its entries stay in the log."""
        # Between two entries, so that state, index and position are consistent.
        position = self._owner.position()
        index = self._raft.applied_index
        header = Header(
            self._config.cluster_name,
            index,
            self._journal.term_at(index),
            position.command_index,
            position.now_ms,
            position.configuration,
            level=self._machine.level,
        )
        self._bytes = self._entries = 0
        frames = self._machine.dump()
        self._task = spawn(self._take(header, frames, keep), name="raft-snapshot")
        return self._task

    async def _take(self, header: Header, frames: Iterator[bytes], keep: int) -> None:
        began = time.monotonic()
        writer: SnapshotWriter | None = None
        try:
            writer = await self._local.run(SnapshotWriter, self._directory.path, header)
            # No need to yield during shutdown.
            async for part in paced(frames, lambda: self._stopping):
                await self._local.run(writer.write, part)
            self._local.newest = await self._local.run(writer.finish)
            self.taken += 1
            self.seconds += time.monotonic() - began
            log.info(
                "took a snapshot up to entry %d (%d bytes) in %.1f s",
                header.index,
                self._local.newest.size,
                time.monotonic() - began,
            )
            await self._trim(self._local.newest, keep)
        except OSError as error:
            # No data is lost: the log still has everything.
            self.failures += 1
            self._not_before = time.monotonic() + _RETRY_INTERVAL
            self._entries = self._config.snapshot_entries
            log.warning("cannot take a snapshot up to entry %d, will retry: %s", header.index, error)
        except Exception:
            self.failures += 1
            self._not_before = time.monotonic() + _RETRY_INTERVAL
            log.exception("cannot take a snapshot up to entry %d", header.index)
        finally:
            close = getattr(frames, "close", None)
            if close is not None:
                close()
            self._task = None
            if writer is not None and (self._local.newest is None or self._local.newest.header is not header):
                self._local.executor.submit(writer.abandon)

    async def _trim(self, newest: SnapshotFile, keep: int) -> None:
        failpoints.hit("trim.begin")
        self._journal.trim(self._keep_after(newest.header.index, keep))
        await self._local.run(self._journal.remove)
        await self._local.run(self._directory.remove_older, newest)
        failpoints.hit("trim.done")

    def _keep_after(self, index: int, keep: int) -> int:
        """The index to trim up to, leaving some entries for slightly lagging members."""
        journal = self._journal
        size = journal.size_after(index)
        while keep and journal.size_after(index - keep) - size > self._config.snapshot_log_bytes // 2:
            keep //= 2
        lowest = self._sender.lowest()
        return min(index - keep, index if lowest is None else lowest)

    async def _cancel_snapshot(self) -> None:
        """No snapshot is being taken when this returns."""
        task = self._task
        if task is not None:
            await stop(task)
        # Work already handed to the thread outlives the task.
        await self._local.run(lambda: None)

    # --- a leader's

    async def _install(self, header: Header) -> None:
        """Replace the log and state with a verified snapshot."""
        raft, disk, journal = self._raft, self._disk, self._journal
        if header.level not in self._machine.levels:
            where = f"the leader's snapshot up to entry {header.index}, for {self._config.data_dir},"
            self._owner.snapshot_failed(unsupported(self._config, self._machine.levels, header.level, where))
            raise CorruptSnapshotError(
                self._directory.incoming, 0, f"level {header.level}, which this version cannot apply"
            )
        try:
            loading = await self._local.load(self._directory.incoming)
        except (OSError, CorruptSnapshotError):
            raise
        except Exception as error:
            # The checksums match, so another version must have written it.
            self._owner.snapshot_failed(StartupError(f"the leader's snapshot cannot be loaded: {error}"))
            raise CorruptSnapshotError(self._directory.incoming, 0, str(error)) from error
        await self._cancel_snapshot()
        if raft.leads:
            log.info("this member became leader, so it does not need the snapshot up to entry %d", header.index)
            return
        # In-flight votes must not elect it either: its log may be about to shrink.
        raft.abstain()
        raft.paused = True
        consistent = True
        try:
            await disk.hold()
            if raft.applied_index >= header.index or self._overtaken(header):
                log.info("the log has overtaken the snapshot up to entry %d", header.index)
                return
            try:
                self._local.newest = await self._local.run(self._directory.install)
            except OSError as error:
                # The rename may or may not be durable, so the log cannot safely continue.
                self._owner.snapshot_failed(error)
                raise
            # No awaits here, so that the new state is never seen with the old log.
            consistent = False
            journal.reset(header.index, header.term)
            raft.restored(header.index, header.now_ms)
            raft.adopt(header.index, header.configuration)
            loading.finish()
            self._bytes = self._entries = 0
            self._owner.restored(header)
            failpoints.hit("install.loaded")
            try:
                await self._local.run(journal.remove)
                await self._local.run(self._directory.remove_older, self._local.newest)
            except OSError as error:
                self._owner.snapshot_failed(error)
                raise
            consistent = True
            failpoints.hit("install.done")
            log.info("installed the leader's snapshot up to entry %d", header.index)
        finally:
            raft.paused = False
            # No new segment may follow remains of the old log, even if this member stops meanwhile.
            if consistent:
                disk.release()

    def _overtaken(self, header: Header) -> bool:
        """Whether the durable log already reaches the end of the leader's snapshot.

        This happens if the leader changes while the file is loading. Later entries may have been acknowledged by then
        and must be kept.
        """
        journal = self._journal
        return (
            journal.base_index <= header.index <= journal.durable_index and journal.term_at(header.index) == header.term
        )
