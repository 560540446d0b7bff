"""The loop of everything that keeps some state in sync: wake, sync, back off, resync.

Kubernetes' counterpart is the BoundedFrequencyRunner. Work that has a key per object uses `kybern.client.queue`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

from kybern.backoff import Backoff
from kybern.clock import Clock, LoopClock

E = TypeVar("E", bound=Exception)


class SyncLoop:
    """Calls a function at the start, after changes, after its failures, and periodically for a full resync."""

    def __init__(self, clock: Clock | None = None, *, batch: float = 0.0) -> None:
        """Changes within `batch` seconds of the first one share a sync. The default clock is the event loop's."""
        self._clock = clock or LoopClock()
        self._batch = batch
        self._wake = asyncio.Event()
        self._resync_at = -math.inf
        self._sync_at = math.inf
        self._generation = 0
        self._synced_generation = 0
        self._progress = asyncio.Condition()

    def changed(self) -> None:
        """Sync soon. A change during a sync causes another one; a change does not shorten a backoff."""
        self._generation += 1
        self.sync_at(self._clock.monotonic() + self._batch)

    def sync_at(self, deadline: float) -> None:
        """Sync no later than at this monotonic time. Every sync forgets the deadlines set before it."""
        if deadline < self._sync_at:
            self._sync_at = deadline
            self._wake.set()

    def resync_within(self, seconds: float) -> None:
        """Bring the next full resync forward."""
        self._resync_at = min(self._resync_at, self._clock.monotonic() + seconds)
        self._wake.set()

    async def synced(self) -> None:
        """Wait until every change so far is synced."""
        generation = self._generation
        async with self._progress:
            await self._progress.wait_for(lambda: self._synced_generation >= generation)

    async def run(
        self,
        sync: Callable[[bool], Awaitable[None]],
        *,
        retry_on: tuple[type[E], ...],
        on_error: Callable[[E, float], None],
        backoff: Backoff,
        interval: float = math.inf,
        max_duty_cycle: float = 1.0,
    ) -> None:
        """Call `sync(full)` until cancelled. `full` is true the first time and for resyncs.

        Args:
            sync: does the work.
            retry_on: the exceptions of `sync` that lead to a retry; others end the loop.
            on_error: gets such an exception and the seconds until the retry.
            backoff: the delays of the retries; reset by every success.
            interval: seconds from the end of one resync to the next.
            max_duty_cycle: the fraction of the time that periodic resyncs may take; slow ones stretch the interval.
        """
        self._resync_at = -math.inf
        while True:
            started, generation = self._clock.monotonic(), self._generation
            full = started >= self._resync_at
            self._sync_at = math.inf
            if full:
                self._resync_at = math.inf
            try:
                await sync(full)
            except retry_on as error:
                if full:
                    self._resync_at = started
                wait = backoff.next()
                on_error(error, wait)
                await asyncio.sleep(wait)
                continue
            backoff.reset()
            async with self._progress:
                self._synced_generation = generation
                self._progress.notify_all()
            if full:
                ended = self._clock.monotonic()
                self._resync_at = min(self._resync_at, ended + max(interval, (ended - started) / max_duty_cycle))
            await self._until_due()

    async def _until_due(self) -> None:
        while True:
            self._wake.clear()
            due = min(self._sync_at, self._resync_at)
            try:
                async with asyncio.timeout(None if due == math.inf else max(0.0, due - self._clock.monotonic())):
                    await self._wake.wait()
            except TimeoutError:
                if self._resync_at <= due:
                    # A timer may fire a little before its time.
                    self._resync_at = -math.inf
                return
