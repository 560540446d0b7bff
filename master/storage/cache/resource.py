"""The objects of one resource in memory, its last changes, and who watches them. All on the loop, nothing awaits."""

from __future__ import annotations

import heapq
import logging
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from operator import attrgetter

from sortedcontainers import SortedDict

from kybern import reasons
from kybern.api import errors
from kybern.api.reporting import READ_LOG, brief
from kybern.api.resources import EVENTS, PODS, Resource
from kybern.client.store import prefix_end
from kybern.findings import Finding, Next, Ref, Severity
from kybern.problems import problems
from master.storage import keys
from master.storage.cache import pod_fields
from master.storage.cache.history import History
from master.storage.cache.label_index import LabelIndex
from master.storage.cache.selection import Selection
from master.storage.cache.watcher import CacheEvent, Watcher
from master.storage.entry import Entry, UnreadableError

log = logging.getLogger(__name__)


def _node_name(entry: Entry) -> str:
    return pod_fields.of(entry)[pod_fields.NODE_NAME]


# The field that many watchers select a part of the resource by, with a quick way to read it. Without it each of 5,000
# nodes would look at every change of every pod.
_INDEXED: dict[tuple[str, str], tuple[str, Callable[[Entry], str]]] = {
    ("", "Pod"): (pod_fields.NODE_NAME, _node_name),
}

# No node's name begins so. Each kubelet watches its own Node by name.
_NAMED = "/"


# Gets an object before and after a change; None: it did not exist, or is gone.
Listener = Callable[[Entry | None, Entry | None], None]


def _notify(listener: Listener, old: Entry | None, new: Entry | None) -> None:
    try:
        listener(old, new)
    except Exception as error:
        # All kinds share one watch, which must outlive an object that a listener cannot handle.
        changed = new or old
        log.exception("a listener of the watch cache failed for %r", changed and changed.key)
        cause = f"The API server has missed a change because of {brief(error)}."
        problems().report(Finding(reasons.CHANGE_MISSED, cause, READ_LOG, severity=Severity.WARNING), ttl=600.0)


class ResourceCache:
    """One resource's part of the cache. `revision` is shared: the cacher tells it when it changes."""

    def __init__(self, resource: Resource) -> None:
        self.resource = resource
        self.prefix = keys.resource_prefix(resource)
        self.entries: SortedDict[bytes, Entry] = SortedDict()
        # What cannot be decrypted, by key; see `set_unreadable`.
        self.unreadable: dict[bytes, UnreadableError] = {}
        self.recent = History()
        # The history may reach further back (`backfill`), but does not know when those changes happened.
        self._filled_at = 0
        self._watchers: set[Watcher] = set()
        # Those of Nodes that skip heartbeats.
        self._quiet_watchers: set[Watcher] = set()
        # Those that get bookmarks. The nodes' watches do not, and merely visiting them all would cost much.
        self.bookmarked: set[Watcher] = set()
        self.listeners: list[Listener] = []
        self._indexed = _INDEXED.get((resource.group, resource.kind))
        # By the value of the indexed field, or by `_NAMED` and the name, that they select.
        self._watchers_at: dict[str, set[Watcher]] = {}
        # Events are kept compressed, and hardly ever have labels.
        self._labels = LabelIndex() if resource != EVENTS else None
        self._phases = pod_fields.PhaseIndex() if resource == PODS else None
        self._entries_at: dict[str, dict[bytes, Entry]] = {}

    # --- reading

    def get(self, namespace: str, name: str) -> Entry | None:
        """The object of that name."""
        return self.entries.get(keys.object_key(self.resource, namespace, name))

    def set_unreadable(self, key: bytes, error: UnreadableError | None) -> None:
        """Note that an object cannot be read; with None, that it can, or is gone."""
        if error is not None:
            self.unreadable[key] = error
        elif self.unreadable.pop(key, None) is None:
            return
        about = Ref("Resource", self.resource.qualified)
        if not self.unreadable:
            problems().resolve(reasons.OBJECTS_UNREADABLE, about)
            return
        first = brief(next(iter(self.unreadable.values())))
        cause = (
            f"{len(self.unreadable)} of the {self.resource.qualified} cannot be read, so lists of them fail: {first}."
        )
        step = Next("Give every master the key that is missing, and restart it", "sudo kybern encryption status")
        problems().report(Finding(reasons.OBJECTS_UNREADABLE, cause, step, about))

    def check(self, namespace: str = "") -> None:
        """Make sure that a list is complete, since clients treat a missing object as deleted.

        Raises:
            UnreadableError: when one of their objects cannot be decrypted or decoded.
        """
        for key, error in self.unreadable.items():
            if key.startswith(keys.namespace_prefix(self.resource, namespace)):
                raise UnreadableError(error.message)

    def select(self, selection: Selection, after: bytes = b"") -> Iterator[Entry]:
        """The selected objects after the key `after`, in key order."""
        for entry in self.candidates(selection, after):
            if selection.everything or selection.matches(entry):
                yield entry

    def count(self, selection: Selection, after: bytes) -> int:
        """The number of objects after a key in the selection's namespace."""
        prefix = keys.namespace_prefix(self.resource, selection.namespace)
        return self.entries.bisect_left(prefix_end(prefix)) - self.entries.bisect_right(after)

    def at_index(self, value: str) -> Iterable[Entry]:
        """The objects whose indexed field (pods: spec.nodeName) has a value."""
        return self._entries_at.get(value, {}).values()

    def candidates(self, selection: Selection, after: bytes = b"") -> Iterator[Entry]:
        """The objects after the key `after` that may be selected, in key order. No document is read."""
        prefix = keys.namespace_prefix(self.resource, selection.namespace)
        found = None if selection.everything else self._from_index(selection)
        if found is None:
            ordered = self.entries.irange(max(prefix, after), prefix_end(prefix), (after < prefix, False))
        else:
            ordered = iter(sorted(key for key in found if key > after and key.startswith(prefix)))
        return map(self.entries.__getitem__, ordered)

    def as_of(self, revision: int) -> Snapshot | None:
        """The objects as they were at a revision that has been applied; None if the history does not tell."""
        if revision < self.recent.floor or self.unreadable:
            return None
        earlier: dict[bytes, Entry | None] = {}
        for event in self.recent.since(revision):
            earlier.setdefault((event.old or event.new).key, event.old)  # type: ignore[union-attr]
        return Snapshot(self, earlier)

    def _from_index(self, selection: Selection) -> Iterable[bytes] | None:
        """The keys that may be selected, in any order and namespace; None if no index narrows them down."""
        if (name := selection.exact("metadata.name")) and (selection.namespace or not self.resource.namespaced):
            key = keys.object_key(self.resource, selection.namespace, name)
            return [key] if key in self.entries else []
        if self._indexed is not None and (value := selection.exact(self._indexed[0])):
            return self._entries_at.get(value, ())
        if self._labels is None:
            return None
        prefix = keys.namespace_prefix(self.resource, selection.namespace)
        # Sorting a large share of them would take longer than reading all in order.
        limit = self.count(selection, prefix) // 4
        found = self._labels.candidates(selection.labels, limit)
        return self._phases.candidates(selection.fields, limit) if found is None and self._phases else found

    # --- watching

    def watch(self, selection: Selection, since: int, revision: int, *, skip_heartbeats: bool = False) -> Watcher:
        """Start a watch, replaying the known changes after `since`.

        Raises:
            StatusError: 410 when changes after `since` are no longer kept.
        """
        if since < self.recent.floor:
            raise errors.expired(f"too old resource version: {since} ({self.recent.floor})")
        watcher = Watcher(selection, since, revision)
        missed = self.recent.since(since)
        if self._indexed is not None and (value := selection.exact(self._indexed[0])):
            # Thousands of nodes may resume at once, and each would decode all pods that have changed.
            missed = (event for event in missed if value in event.indexed)
        for event in missed:
            if not (skip_heartbeats and event.only_heartbeat()):
                watcher.offer(event)
        watched = self._watched_value(selection)
        if skip_heartbeats:
            self._quiet_watchers.add(watcher)
        elif watched:
            self._watchers_at.setdefault(watched, set()).add(watcher)
        else:
            self._watchers.add(watcher)
        return watcher

    def unwatch(self, watcher: Watcher) -> None:
        """End a watch."""
        self._watchers.discard(watcher)
        self._quiet_watchers.discard(watcher)
        self.bookmarked.discard(watcher)
        watched = self._watched_value(watcher.selection)
        if watched and (bucket := self._watchers_at.get(watched)) is not None:
            bucket.discard(watcher)
            if not bucket:
                del self._watchers_at[watched]

    def watchers(self) -> Iterator[Watcher]:
        """All active watchers."""
        yield from self._watchers
        yield from self._quiet_watchers
        for bucket in self._watchers_at.values():
            yield from bucket

    def _watched_value(self, selection: Selection) -> str:
        if self._indexed is not None and (value := selection.exact(self._indexed[0])):
            return value
        return _NAMED + name if (name := selection.exact("metadata.name")) else ""

    def history(self, selection: Selection) -> Iterator[CacheEvent]:
        """The changes that are still kept of objects that are selected, or were."""
        namespace = selection.namespace
        for event in self.recent.since(self._filled_at):
            entry = event.new or event.old
            if entry is not None and (not namespace or entry.namespace == namespace) and selection.matches(entry):
                yield event

    # --- keeping up

    def event(self, old: Entry | None, new: Entry | None, revision: int, seen: float = 0.0) -> CacheEvent:
        """A change of one of this resource's objects."""
        return CacheEvent(revision, old, new, seen, (self._indexed_value(old), self._indexed_value(new)))

    def _indexed_value(self, entry: Entry | None) -> str:
        return self._indexed[1](entry) if self._indexed is not None and entry is not None else ""

    def apply(self, key: bytes, new: Entry | None, revision: int, seen: float = 0.0) -> None:
        """Take in a change: the object after it, or None when it is gone, and when it was seen."""
        old = self.entries.get(key)
        if new is None and old is None:
            return
        if new is None:
            del self.entries[key]
        else:
            self.entries[key] = new
        event = self.event(old, new, revision, seen)
        self.recent.append(event)
        self._reindex(key, old, new, *event.indexed)
        for listener in self.listeners:
            _notify(listener, old, new)
        for watcher in self._watchers:
            watcher.offer(event)
        if self._quiet_watchers and not event.only_heartbeat():
            for watcher in self._quiet_watchers:
                watcher.offer(event)
        if not self._watchers_at:
            return
        for value in {*event.indexed, _NAMED + (new or old).name}:  # type: ignore[union-attr]
            for watcher in self._watchers_at.get(value, ()):
                watcher.offer(event)

    def _reindex(self, key: bytes, old: Entry | None, new: Entry | None, before: str, after: str) -> None:
        if self._labels is not None:
            self._labels.update(key, old.labels if old else {}, new.labels if new else {})
        if self._phases is not None:
            self._phases.update(key, old, new)
        if before and before != after and (bucket := self._entries_at.get(before)) is not None:
            bucket.pop(key, None)
            if not bucket:
                del self._entries_at[before]
        if after and new is not None:
            self._entries_at.setdefault(after, {})[key] = new

    def reset(self, entries: Iterable[Entry], revision: int) -> None:
        """Replace the contents with a fresh list. Watches end, because they may have missed changes."""
        for watcher in list(self.watchers()):
            watcher.end(errors.expired("the watch cache was reloaded; list again"))
        before, self.entries = self.entries, SortedDict((e.key, e) for e in entries)
        self._entries_at.clear()
        self._labels = self._labels and LabelIndex()
        self._phases = self._phases and pod_fields.PhaseIndex()
        for entry in self.entries.values():
            self._reindex(entry.key, None, entry, "", self._indexed_value(entry))
        for listener in self.listeners:
            for entry in before.values():
                _notify(listener, entry, None)
            for entry in self.entries.values():
                _notify(listener, None, entry)
        self.recent, self._filled_at = History(revision), revision


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A cache with its latest changes undone; valid until its next change. `earlier` has what they replaced."""

    cache: ResourceCache
    earlier: dict[bytes, Entry | None]

    def _changed(self, selection: Selection, after: bytes) -> list[bytes]:
        prefix = keys.namespace_prefix(self.cache.resource, selection.namespace)
        return sorted(key for key in self.earlier if key > after and key.startswith(prefix))

    def candidates(self, selection: Selection, after: bytes) -> Iterator[Entry]:
        """Like the cache's."""
        unchanged = (entry for entry in self.cache.candidates(selection, after) if entry.key not in self.earlier)
        restored = filter(None, map(self.earlier.get, self._changed(selection, after)))
        return heapq.merge(unchanged, restored, key=attrgetter("key"))

    def count(self, selection: Selection, after: bytes) -> int:
        """Like the cache's."""
        changed = self._changed(selection, after)
        total = self.cache.count(selection, after)
        for key in changed:
            if self.earlier[key] is not None:
                total += 1
            if key in self.cache.entries:
                total -= 1
        return total
