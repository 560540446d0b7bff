"""A queue of keys to work on: serial per key, parallel across keys, with delays, backoff and a rate limit per key.

Queued keys are deduplicated; a key added while being processed is requeued afterwards. Keys belong to groups
(namespaces), which take turns.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Generic, TypeVar

from kybern.backoff import Backoff

if TYPE_CHECKING:
    from kybern.client.metrics import QueueMetrics

K = TypeVar("K", bound=Hashable)

# A token bucket per key: a key is handed out this often at once, and then this often per second. It bounds writes that
# trigger themselves and controllers that undo each other's work. No change is lost: changes are merged meanwhile.
KEY_BURST = 100
KEY_RATE = 5.0
# The longest delay, in seconds. Delays come from users' objects, and may be too long for a timer.
MAX_DELAY = 3600.0
# Event loops round their timers to milliseconds.
_TIMER_RESOLUTION = 0.001
_MIN_PRUNE_SIZE = 1024


class WorkQueue(Generic[K]):
    """A work queue with no background task: delays are loop timers, and `get` waits."""

    def __init__(
        self,
        *,
        base: float = 0.05,
        cap: float = 60.0,
        rng: random.Random | None = None,
        group: Callable[[K], Hashable] = lambda _: None,
        max_per_group: float = math.inf,
        max_active: float = math.inf,
        metrics: QueueMetrics | None = None,
    ) -> None:
        """At most `max_active` keys are processed at once, and `max_per_group` of one group.

        Half of `max_active` is reserved for groups that have no key in progress.
        """
        self._metrics = metrics
        self._base = base
        self._cap = cap
        self._rng = rng
        self._group = group
        self._max_per_group = max_per_group
        self._max_active = max_active
        # The queued keys of each group. A group is in `_idle` while it has no key in progress, else in `_busy`.
        self._idle: OrderedDict[Hashable, deque[K]] = OrderedDict()
        self._busy: OrderedDict[Hashable, deque[K]] = OrderedDict()
        self._active: Counter[Hashable] = Counter()
        self._waiting: set[K] = set()
        self._working: set[K] = set()
        self._again: set[K] = set()
        self._timers: dict[K, tuple[float, asyncio.Handle]] = {}
        self._backoffs: dict[K, Backoff] = {}
        # The loop time at which each key's token bucket is full again.
        self._refilled_at: dict[K, float] = {}
        self._prune_size = _MIN_PRUNE_SIZE
        self._available = asyncio.Event()

    def add(self, key: K) -> None:
        """Queue the key, as soon as its rate limit allows."""
        self._cancel_timer(key)
        if key in self._working:
            self._again.add(key)
        elif key not in self._waiting:
            if (delay := self._throttle(key)) > _TIMER_RESOLUTION:
                self.add_after(key, delay)
                return
            self._waiting.add(key)
            if self._metrics:
                self._metrics.added(key)
            group = self._group(key)
            (self._busy if group in self._active else self._idle).setdefault(group, deque()).append(key)
            self._available.set()

    def add_after(self, key: K, seconds: float) -> None:
        """Queue the key after a delay of at most `MAX_DELAY`. If it is added several times, the earliest time wins."""
        if seconds <= 0 or math.isnan(seconds := min(seconds, MAX_DELAY)):
            self.add(key)
            return
        loop = asyncio.get_running_loop()
        due = loop.time() + seconds
        if key in self._timers and self._timers[key][0] <= due:
            return
        self._cancel_timer(key)
        self._timers[key] = due, loop.call_at(due, self.add, key)

    def end_delays(self) -> None:
        """Queue all delayed keys now."""
        for key in list(self._timers):
            self.add(key)

    @property
    def retrying(self) -> int:
        """How many keys have a backoff."""
        return len(self._backoffs)

    def retry(self, key: K, *, cap: float = math.inf) -> float:
        """Requeue the key with backoff, after `cap` seconds at the latest; returns the delay in seconds."""
        backoff = self._backoffs.setdefault(key, Backoff(base=self._base, cap=self._cap, rng=self._rng))
        if self._metrics:
            self._metrics.retries.inc()
        wait = min(backoff.next(), cap)
        self.add_after(key, wait)
        return wait

    def forget(self, key: K) -> None:
        """Reset the key's backoff after a success."""
        self._backoffs.pop(key, None)

    async def get(self) -> K:
        """The next key; `done` must be called for it. Always yields, so that no caller can hold the event loop."""
        await asyncio.sleep(0)
        while (key := self.get_nowait()) is None:
            self._available.clear()
            await self._available.wait()
        return key

    def get_nowait(self) -> K | None:
        """As `get`; None if no key may start now."""
        groups = self._idle or self._busy
        if len(self._working) >= (self._max_active if self._idle else self._max_active / 2):
            return None
        for group in groups:
            if self._active[group] < self._max_per_group:
                return self._start(group, groups.pop(group))
        return None

    def _start(self, group: Hashable, keys: deque[K]) -> K:
        key = keys.popleft()
        if keys:
            self._busy[group] = keys
        self._active[group] += 1
        self._waiting.discard(key)
        self._working.add(key)
        self._take_token(key)
        if self._metrics:
            self._metrics.started(key)
        return key

    def done(self, key: K) -> None:
        """Mark the key as processed, successfully or not."""
        if key not in self._working:
            return
        self._working.remove(key)
        if self._metrics:
            self._metrics.done(key)
        group = self._group(key)
        self._active[group] -= 1
        if not self._active[group]:
            del self._active[group]
            if group in self._busy:
                self._idle[group] = self._busy.pop(group)
        if self._waiting:
            self._available.set()
        if key in self._again:
            self._again.discard(key)
            self.add(key)

    def close(self) -> None:
        """Cancel the timers."""
        for _, timer in self._timers.values():
            timer.cancel()
        self._timers.clear()
        if self._metrics:
            self._metrics.close()

    def __len__(self) -> int:
        return len(self._waiting) + len(self._working)

    def _throttle(self, key: K) -> float:
        """Seconds until the key's bucket has a token."""
        if key not in self._refilled_at:
            return 0.0
        return self._refilled_at[key] - asyncio.get_running_loop().time() - (KEY_BURST - 1) / KEY_RATE

    def _take_token(self, key: K) -> None:
        now = asyncio.get_running_loop().time()
        self._refilled_at[key] = max(self._refilled_at.get(key, now), now) + 1 / KEY_RATE
        if len(self._refilled_at) > self._prune_size:
            self._refilled_at = {k: at for k, at in self._refilled_at.items() if at > now}
            self._prune_size = max(2 * len(self._refilled_at), _MIN_PRUNE_SIZE)

    def _cancel_timer(self, key: K) -> None:
        if (timer := self._timers.pop(key, None)) is not None:
            timer[1].cancel()
