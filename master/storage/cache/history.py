"""Recent changes, kept for watches that resume and for timelines, and how much memory they may take."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice, takewhile

from kybern.process import memory
from master.storage.cache.packed import MAX_DICTIONARY_BYTES, PackedEntry
from master.storage.cache.watcher import CacheEvent

# The limits for one resource. They count documents at their full size, also once they are compressed.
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
        # Changes up to the first revision are compressed. The second was the newest at the last `tidy`.
        self._packed_until = self._tidied_at = 0
        # The objects of a resource are much alike, so the first serves to compress all.
        self._dictionary = b""
        memory.register(self)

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

    def tidy(self) -> Iterator[None]:
        """Compress the versions that had been replaced by the last call. Watchers that keep up have had them."""
        until, self._tidied_at = self._tidied_at, self.events[-1].revision if self.events else 0
        if until <= self._packed_until:
            return
        # Each object's last change so far, whose new version is the old one of its next.
        last: dict[bytes, CacheEvent] = {}
        for event in list(takewhile(lambda event: event.revision <= until, self.events)):
            old = event.old
            event.forget_copies()
            if old is not None and not isinstance(old, PackedEntry):
                self._dictionary = self._dictionary or old.raw[:MAX_DICTIONARY_BYTES]
                event.old = PackedEntry(old, self._dictionary)
                if (earlier := last.get(old.key)) is not None and earlier.new is old:
                    earlier.new = event.old
                    earlier.forget_copies()
                yield
            if event.new is not None:
                last[event.new.key] = event
        self._packed_until = until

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
