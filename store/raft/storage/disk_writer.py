"""Runs journal writes one at a time in a dedicated thread, and reports when they are durable.

A batch is retried while space or file descriptors are exhausted. Any other error is fatal, because the disk's contents
are unknown after a failed fsync. The loop keeps running and detects a hung write (a stalled network volume, a frozen
file system).
"""

from __future__ import annotations

import asyncio
import errno
import logging
import threading
import time
from collections.abc import Callable
from queue import SimpleQueue

from store.raft.storage.journal import Batch, Journal

log = logging.getLogger(__name__)

RETRY_SECONDS = 1.0
# After so many seconds without a write, sparing the disk matters more than the time of one read.
_IDLE_SECONDS = 1.0
# Out of space, or out of descriptors for a new segment (client connections may have used them up).
_TRANSIENT_ERRNOS = (errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE)


class DiskWriter:
    """Writes the journal's batches. Everything but the write itself runs on the loop."""

    def __init__(
        self,
        journal: Journal,
        *,
        stall_timeout: float,
        on_durable: Callable[[], None],
        on_unable: Callable[[], None],
        on_lost: Callable[[OSError], None],
    ) -> None:
        """`on_unable`: the disk is full, or a write has taken longer than `stall_timeout` seconds; see `trouble`."""
        self._journal = journal
        self._stall_timeout = stall_timeout
        self._on_durable = on_durable
        self._on_unable = on_unable
        self._on_lost = on_lost
        self._batches: SimpleQueue[Batch | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        # Set while no batch is being written.
        self._idle = asyncio.Event()
        self._idle.set()
        self._stopping = False
        self._held = False
        # False while the disk is full or lost: the member must not lead or acknowledge.
        self.healthy = True
        # True while a write hangs; any other disk access would hang too.
        self.stalled = False
        # Whether a write is in progress, and the loop time since it started.
        self._in_thread = False
        self._waited = 0.0
        self.writes = 0
        self.seconds = 0.0
        self.failures = 0
        self.stalls = 0

    def metrics(self) -> dict[str, float]:
        """Counters by name."""
        return {
            "fsyncs": self.writes,
            "fsync_seconds": self.seconds,
            "disk_failures": self.failures,
            "disk_stalls": self.stalls,
        }

    @property
    def writing(self) -> bool:
        """Whether a batch is being written."""
        return not self._idle.is_set()

    @property
    def trouble(self) -> str:
        """Why the disk is not accepting writes; empty if it is."""
        if self.stalled:
            return "the disk does not answer"
        return "" if self.healthy else "the disk takes no writes"

    def waited(self, seconds: float) -> None:
        """Account for elapsed loop time.

        Not read from a clock, because time during which the process was stopped must not count against the disk.
        """
        if not self._in_thread or self.stalled:
            return
        self._waited += seconds
        if self._waited > self._stall_timeout:
            self.stalled = True
            self.stalls += 1
            log.error(
                "the disk does not answer: a journal write has not returned for %.1f s; until it does this "
                "member does not vote or lead, acknowledges nothing and sends its clients elsewhere",
                self._waited,
            )
            self._on_unable()

    def pump(self) -> None:
        """Start writing pending entries, unless a write is in progress."""
        if not self._idle.is_set() or self._stopping or self._held:
            return
        batch = self._journal.take()
        if batch is not None:
            self._idle.clear()
            self._write(batch)

    async def hold(self) -> None:
        """Wait for the running write, and begin no other until `release`."""
        self._held = True
        await self._idle.wait()

    def release(self) -> None:
        """Write again."""
        self._held = False
        self.pump()

    async def stop(self) -> None:
        """Wait for the current write, and stop retrying on errors."""
        self._stopping = True
        await self._idle.wait()
        if self._thread is not None:
            self._batches.put(None)
            await asyncio.to_thread(self._thread.join)

    def _write(self, batch: Batch) -> None:
        """Hand a batch to the thread. A plain queue costs less than half of what an executor and its futures do."""
        if self._thread is None:
            loop = asyncio.get_running_loop()
            self._thread = threading.Thread(target=self._run, args=(loop,), name="raft-disk", daemon=True)
            self._thread.start()
        self._in_thread, self._waited = True, 0.0
        self._batches.put(batch)

    def _run(self, loop: asyncio.AbstractEventLoop) -> None:
        """The thread."""
        start = time.perf_counter()
        while (batch := self._batches.get()) is not None:
            error: Exception | None = None
            previous, start = start, time.perf_counter()
            try:
                if start - previous > _IDLE_SECONDS:
                    self._journal.uncache(batch)
                self._journal.write(batch)
            except Exception as raised:
                error = raised
            loop.call_soon_threadsafe(self._written, batch, time.perf_counter() - start, error)

    def _written(self, batch: Batch, seconds: float, error: Exception | None) -> None:
        """On the loop: the thread has finished a batch."""
        self._in_thread = False
        if self.stalled:
            log.warning("the disk answers again, after %.1f s", seconds)
            self.stalled = False
        if error is not None:
            self._not_written(batch, error)
            return
        self.seconds += seconds
        self.writes += 1
        if not self.healthy:
            log.warning("the journal is writable again")
            self.healthy = True
        self._journal.done(batch)
        self._idle.set()
        self._on_durable()
        self.pump()

    def _not_written(self, batch: Batch, error: Exception) -> None:
        self.failures += 1
        # Anything other than a disk error is a bug, and just as fatal.
        cause = error if isinstance(error, OSError) else OSError(errno.EIO, f"{type(error).__name__}: {error}")
        if self._failed(cause) and not self._stopping:
            asyncio.get_running_loop().call_later(RETRY_SECONDS, self._again, batch)
        else:
            # No more batches are taken: the journal still considers this one in progress.
            self._idle.set()

    def _again(self, batch: Batch) -> None:
        # A member that is being stopped does not wait for the disk to have room.
        if self._stopping:
            self._idle.set()
        else:
            self._write(batch)

    def _failed(self, error: OSError) -> bool:
        """Whether to try again."""
        first, self.healthy = self.healthy, False
        if error.errno not in _TRANSIENT_ERRNOS:
            log.critical("the journal cannot be written, this member is exiting: %s", error)
            self._on_lost(error)
            return False
        if first:
            log.error("the journal cannot be written and nothing is acknowledged until it can: %s", error)
            self._on_unable()
        return True
