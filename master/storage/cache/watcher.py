"""One watch of one client: the changes that wait for it, and what they look like through its selectors."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from kybern.api.errors import StatusError, expired
from kybern.client.interface import EventType, WatchEvent
from master.storage.cache.selection import Selection
from master.storage.entry import Entry

# The maximum backlog per client. A slower one has to list again, which bounds memory.
MOST_WAITING = 20_000
# About the bytes of the Python objects around a change's document.
_OVERHEAD = 600


@dataclass(slots=True)
class CacheEvent:
    """A change of one object: what it was (None: new) and what it is (None: gone)."""

    revision: int
    old: Entry | None
    new: Entry | None
    # When this master saw it: seconds since the epoch.
    seen: float = 0.0
    _gone: bytes = b""

    @property
    def size(self) -> int:
        """Bytes that only this change keeps in memory: the replaced version, and for a deletion its copy in `gone`."""
        if self.old is None:
            return _OVERHEAD
        return _OVERHEAD + len(self.old.raw) * (2 if self.new is None else 1)

    def gone(self) -> bytes:
        """The object as it last was, with this change's revision."""
        if not self._gone and self.old is not None:
            self._gone = self.old.at(self.revision)
        return self._gone

    def unfiltered(self) -> WatchEvent:
        """The change as a watcher without selectors sees it."""
        if self.new is None:
            return WatchEvent(EventType.DELETED, self.gone(), self.revision)
        return WatchEvent(EventType.ADDED if self.old is None else EventType.MODIFIED, self.new.raw, self.revision)


class Watcher:
    """Filled by the cache, read by one task."""

    def __init__(self, selection: Selection, since: int, revision: int) -> None:
        self.selection = selection
        self._unfiltered = selection.everything
        self._since = since
        # Everything up to here has been offered.
        self._revision = revision
        self._waiting: list[CacheEvent | WatchEvent] = []
        self._bookmark_due = False
        self._wake = asyncio.Event()
        self._ended: StatusError | None = None

    # --- the cache's side

    def offer(self, event: CacheEvent, shared: WatchEvent | None = None) -> None:
        """Queue a change. `shared` is `event.unfiltered()`, built once for all watchers."""
        if event.revision <= self._since or self._ended is not None:
            return
        namespace = self.selection.namespace
        if namespace and (event.new or event.old).namespace != namespace:  # type: ignore[union-attr]
            return
        waiting = self._waiting
        waiting.append(shared if shared is not None and self._unfiltered else event)
        if len(waiting) == 1:
            self._wake.set()
        elif len(waiting) > MOST_WAITING:
            self.end(expired(f"the watch is too slow: more than {MOST_WAITING} changes are pending; list again"))

    def bookmark(self, revision: int) -> None:
        """Schedule a bookmark: every change up to `revision` has been offered."""
        self._revision = revision
        self._bookmark_due = True
        self._wake.set()

    def end(self, error: StatusError) -> None:
        """The watch cannot go on."""
        self._ended = error
        self._waiting.clear()
        self._wake.set()

    # --- the client's side

    async def next(self) -> Sequence[WatchEvent]:
        """What has happened since the last call, waiting until something has; ends with a bookmark when one is due.

        Raises:
            StatusError: the watch has ended.
        """
        while True:
            await self._wake.wait()
            self._wake.clear()
            if self._ended is not None:
                raise self._ended
            waiting, self._waiting = self._waiting, []
            events = [seen for it in waiting if (seen := it if isinstance(it, WatchEvent) else self._seen(it))]
            if self._bookmark_due:
                self._bookmark_due = False
                if self._revision >= self._since:
                    events.append(WatchEvent(EventType.BOOKMARK, b"", self._revision))
            if events:
                return events

    def _seen(self, event: CacheEvent) -> WatchEvent | None:
        if self._unfiltered:
            return event.unfiltered()
        was = event.old is not None and self.selection.matches(event.old)
        now = event.new is not None and self.selection.matches(event.new)
        if now:
            assert event.new is not None  # noqa: S101 - for the type checker
            kind = EventType.MODIFIED if was else EventType.ADDED
            return WatchEvent(kind, event.new.raw, event.revision)
        return WatchEvent(EventType.DELETED, event.gone(), event.revision) if was else None
