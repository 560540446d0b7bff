"""Recent changes, kept for watches that resume and for timelines, and how much memory they may take."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice

from master.storage.cache.watcher import CacheEvent

# The limits for one resource.
RING_EVENTS = 10_000
RING_BYTES = 16 * 1024 * 1024
# The limit for all of them together: rollouts alone fill the rings of six resources.
TOTAL_BYTES = 20 * 1024 * 1024
# What a resource keeps however busy the others are, so that watches of quiet resources can resume.
RESERVED_BYTES = 256 * 1024


class History:
    """The last changes of one resource, oldest first."""

    def __init__(self, floor: int = 0) -> None:
        # Changes up to this revision cannot be replayed.
        self.floor = floor
        self.events: deque[CacheEvent] = deque()
        self.size = 0

    def append(self, event: CacheEvent) -> None:
        """Remember a change, and forget what exceeds the limits for one resource."""
        self.events.append(event)
        self.size += event.size
        while len(self.events) > RING_EVENTS or self.size > RING_BYTES:
            self.drop_oldest()

    def drop_oldest(self) -> int:
        """Forget one change; returns its size in bytes."""
        dropped = self.events.popleft()
        size = dropped.size
        self.size -= size
        self.floor = dropped.revision
        return size

    def since(self, revision: int) -> Iterator[CacheEvent]:
        """The changes after a revision."""
        newer = 0
        for event in reversed(self.events):
            if event.revision <= revision:
                break
            newer += 1
        return islice(self.events, len(self.events) - newer, None)


def trim(histories: Sequence[History]) -> None:
    """Forget the oldest changes, of whichever resource, until all fit into `TOTAL_BYTES`."""
    excess = sum(history.size for history in histories) - TOTAL_BYTES
    oldest = [(h.events[0].revision, at) for at, h in enumerate(histories) if h.size > RESERVED_BYTES]
    heapq.heapify(oldest)
    while excess > 0 and oldest:
        _, at = heapq.heappop(oldest)
        history = histories[at]
        excess -= history.drop_oldest()
        if history.size > RESERVED_BYTES:
            heapq.heappush(oldest, (history.events[0].revision, at))
