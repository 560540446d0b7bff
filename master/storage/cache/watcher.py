"""One watch of one client: the changes that wait for it, and what they look like through its selectors."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from kybern.api import work_budget
from kybern.api.errors import StatusError, expired
from kybern.api.records.nodes.node_findings import ANNOTATION as FINDINGS
from kybern.client.interface import EventType, WatchEvent
from kybern.document import Document
from master.storage.cache.packed import PackedEntry
from master.storage.cache.selection import Selection
from master.storage.entry import Entry

# The maximum backlog per client. A slower one has to list again, which bounds memory.
MAX_BACKLOG_EVENTS = 20_000
# Likewise in bytes of replaced versions. More than a resource's history holds, so that a watch can resume from it.
MAX_BACKLOG_BYTES = 32 << 20
# What a client gets at once: it is out of the backlog, and stays in memory for as long as the client does not read.
MAX_BATCH_BYTES = 1 << 20
# A client that reads nothing for this many bookmarks (a minute) loses a backlog of more than one batch.
MAX_UNREAD_BOOKMARKS = 12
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
    # The values of the resource's indexed field before and after it; "" where it is not set.
    indexed: tuple[str, str] = ("", "")
    _gone: bytes = b""
    _heartbeat: bool | None = None
    _unfiltered: WatchEvent | None = None
    # Bytes that only this change keeps in memory: the replaced version, and for a deletion its copy in `gone`.
    size: int = field(init=False)
    # Bytes of the object that a watcher gets.
    length: int = field(init=False)

    def __post_init__(self) -> None:
        replaced = self.old.length if self.old is not None else 0
        self.size = _OVERHEAD + replaced * (2 if self.new is None else 1)
        self.length = self.new.length if self.new is not None else replaced

    def gone(self) -> bytes:
        """The object as it last was, with this change's revision."""
        if not self._gone and self.old is not None:
            self._gone = self.old.at(self.revision)
        return self._gone

    def forget_copies(self) -> None:
        """Drop the documents that are kept ready for watchers; they are made again for one that resumes."""
        self._gone, self._unfiltered = b"", None

    def only_heartbeat(self) -> bool:
        """Whether a Node has changed in nothing but the times of its conditions' heartbeats and its findings."""
        if self._heartbeat is None:
            old, new = self.old, self.new
            self._heartbeat = old is not None and new is not None and _without_times(old) == _without_times(new)
        return self._heartbeat

    def unfiltered(self) -> WatchEvent:
        """The change as all watchers without selectors see it."""
        if self._unfiltered is not None:
            return self._unfiltered
        if self.new is None:
            event = WatchEvent(EventType.DELETED, self.gone(), self.revision)
        else:
            event = WatchEvent(EventType.ADDED if self.old is None else EventType.MODIFIED, self.new.raw, self.revision)
        # The history must not keep the document of a compressed entry.
        if not isinstance(self.new, PackedEntry):
            self._unfiltered = event
        return event


def _without_times(node: Entry) -> Document:
    document = node.document()
    document["metadata"] |= {"resourceVersion": None, "managedFields": None}
    # One cause can make all nodes report at once.
    document["metadata"]["annotations"] = (document["metadata"].get("annotations") or {}) | {FINDINGS: None}
    for condition in document.get("status", {}).get("conditions", ()):
        condition["lastHeartbeatTime"] = None
    return document


class Watcher:
    """Filled by the cache, read by one task."""

    # Together in memory: a change or a bookmark visits thousands of watchers.
    __slots__ = (
        "_backlog",
        "_backlog_bytes",
        "_bookmark_due",
        "_bookmarked",
        "_ended",
        "_namespace",
        "_revision",
        "_since",
        "_unfiltered",
        "_unread_bookmarks",
        "_waiting",
        "_wake",
        "repeats_bookmarks",
        "selection",
    )  # fmt: skip

    def __init__(self, selection: Selection, since: int, revision: int) -> None:
        self.selection = selection
        self._namespace, self._unfiltered = selection.namespace, selection.everything
        self._since = since
        # Everything up to here has been offered.
        self._revision = revision
        self._backlog: deque[CacheEvent] = deque()
        self._backlog_bytes = 0
        self._unread_bookmarks = 0
        self._bookmark_due = False
        # Whether the client gets a bookmark for a revision again, as a sign of life; and the revision of its last.
        self.repeats_bookmarks = True
        self._bookmarked = -1
        self._wake = asyncio.Event()
        self._waiting = False
        self._ended: StatusError | None = None

    # --- the cache's side

    def offer(self, event: CacheEvent) -> None:
        """Queue a change. This runs for each of thousands of watchers, so it allocates nothing."""
        if event.revision <= self._since or self._ended is not None:
            return
        if self._namespace and (event.new or event.old).namespace != self._namespace:  # type: ignore[union-attr]
            return
        waiting = self._backlog
        waiting.append(event)
        self._backlog_bytes += event.size
        if len(waiting) == 1:
            self._wake.set()
        elif len(waiting) > MAX_BACKLOG_EVENTS:
            self.end(expired(f"the watch is too slow: more than {MAX_BACKLOG_EVENTS} changes are pending; list again"))
        elif self._backlog_bytes > MAX_BACKLOG_BYTES:
            self.end(expired(f"the watch is too slow: more than {MAX_BACKLOG_BYTES >> 20} MiB are pending; list again"))

    def bookmark(self, revision: int) -> None:
        """Schedule a bookmark: every change up to `revision` has been offered."""
        self._revision = revision
        if self.repeats_bookmarks or revision != self._bookmarked:
            self._bookmarked = revision
            self._bookmark_due = True
            self._wake.set()
        if not self._wake.is_set():
            return
        self._unread_bookmarks += 1
        if self._unread_bookmarks > MAX_UNREAD_BOOKMARKS and self._backlog_bytes > MAX_BATCH_BYTES:
            self.end(expired("the watch is too slow: its client has stopped reading; list again"))

    def end(self, error: StatusError) -> None:
        """The watch cannot go on."""
        self._ended = error
        self._backlog.clear()
        self._backlog_bytes = 0
        self._wake.set()

    # --- the client's side

    def is_current(self) -> bool:
        """Whether the client has dealt with every change that was offered, and waits for the next."""
        return self._waiting and not self._wake.is_set()

    async def next(self) -> Sequence[WatchEvent]:
        """What has happened since the last call, waiting until something has; ends with a bookmark when one is due.

        Raises:
            StatusError: the watch has ended.
        """
        while True:
            self._waiting = True
            await self._wake.wait()
            self._waiting = False
            self._unread_bookmarks = 0
            # One change, or a bookmark, wakes every watcher of its resource in the same iteration of the loop.
            length = min(self._backlog[0].length * len(self._backlog), MAX_BATCH_BYTES) if self._backlog else 0
            await work_budget.pace(work_budget.WATCH_BATCH_WEIGHT + work_budget.to_stream(length))
            if self._ended is not None:
                raise self._ended
            events = self._take()
            if not self._backlog:
                self._wake.clear()
                if self._bookmark_due:
                    self._bookmark_due = False
                    if self._revision >= self._since:
                        events.append(WatchEvent(EventType.BOOKMARK, b"", self._revision))
            if events:
                return events

    def _take(self) -> list[WatchEvent]:
        """The next batch of the backlog, as the client sees it."""
        waiting, events, taken = self._backlog, [], 0
        while waiting and taken < MAX_BATCH_BYTES:
            event = waiting.popleft()
            self._backlog_bytes -= event.size
            taken += event.length
            # A bookmark that was due before this change is sent after it, and must not take the client back.
            self._revision = max(self._revision, event.revision)
            if (visible := event.unfiltered() if self._unfiltered else self._filter(event)) is not None:
                events.append(visible)
        return events

    def _filter(self, event: CacheEvent) -> WatchEvent | None:
        was = event.old is not None and self.selection.matches(event.old)
        now = event.new is not None and self.selection.matches(event.new)
        if now:
            assert event.new is not None  # noqa: S101 - for the type checker
            kind = EventType.MODIFIED if was else EventType.ADDED
            return WatchEvent(kind, event.new.raw, event.revision)
        return WatchEvent(EventType.DELETED, event.gone(), event.revision) if was else None
