"""The objects of one resource in memory, its last changes, and who watches them. All on the loop, nothing awaits."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import msgspec
from sortedcontainers import SortedDict

from kybern.api import errors
from kybern.api.resources import Resource
from kybern.client.store import prefix_end
from master.storage import keys
from master.storage.cache.history import History
from master.storage.cache.selection import Selection
from master.storage.cache.watcher import CacheEvent, Watcher
from master.storage.entry import Entry, UnreadableError


class _NodeSpec(msgspec.Struct, rename="camel"):
    node_name: str = ""


class _OnNode(msgspec.Struct):
    spec: _NodeSpec = msgspec.field(default_factory=_NodeSpec)


_decode_on_node = msgspec.json.Decoder(_OnNode).decode


def _node_name(entry: Entry) -> str:
    return _decode_on_node(entry.raw).spec.node_name


# The field that many watchers select a part of the resource by, with a quick way to read it. Without it each of 5,000
# nodes would look at every change of every pod.
_INDEXED: dict[tuple[str, str], tuple[str, Callable[[Entry], str]]] = {
    ("", "Pod"): ("spec.nodeName", _node_name),
}


# Gets an object before and after a change; None: it did not exist, or is gone.
Listener = Callable[[Entry | None, Entry | None], None]


class ResourceCache:
    """One resource's part of the cache. `revision` is shared: the cacher tells it when it changes."""

    def __init__(self, resource: Resource) -> None:
        self.resource = resource
        self.prefix = keys.resource_prefix(resource)
        self.entries: SortedDict[bytes, Entry] = SortedDict()
        # What cannot be decrypted, by key.
        self.unreadable: dict[bytes, UnreadableError] = {}
        self.recent = History()
        self._watchers: set[Watcher] = set()
        self.listeners: list[Listener] = []
        self._indexed = _INDEXED.get((resource.group, resource.kind))
        self._watchers_at: dict[str, set[Watcher]] = {}
        self._entries_at: dict[str, dict[bytes, Entry]] = {}

    # --- reading

    def get(self, namespace: str, name: str) -> Entry | None:
        """The object of that name."""
        return self.entries.get(keys.object_key(self.resource, namespace, name))

    def check(self) -> None:
        """Make sure that lists are complete, since clients treat a missing object as deleted.

        Raises:
            UnreadableError: when some object cannot be decrypted.
        """
        for error in self.unreadable.values():
            raise UnreadableError(error.message)

    def select(self, selection: Selection, after: bytes = b"") -> Iterator[Entry]:
        """The selected objects after the key `after`, in key order."""
        for entry in self._candidates(selection, after):
            if selection.everything or selection.matches(entry):
                yield entry

    def count(self, selection: Selection, after: bytes) -> int:
        """The number of objects after a key in the selection's namespace."""
        prefix = keys.namespace_prefix(self.resource, selection.namespace)
        return self.entries.bisect_left(prefix_end(prefix)) - self.entries.bisect_right(after)

    def at_index(self, value: str) -> Iterable[Entry]:
        """The objects whose indexed field (pods: spec.nodeName) has a value."""
        return self._entries_at.get(value, {}).values()

    def _candidates(self, selection: Selection, after: bytes) -> Iterator[Entry]:
        if self._indexed is not None:
            value = selection.exact(self._indexed[0])
            if value:
                found = sorted(self.at_index(value), key=lambda e: e.key)
                yield from (e for e in found if e.key > after)
                return
        prefix = keys.namespace_prefix(self.resource, selection.namespace)
        for key in self.entries.irange(max(prefix, after), prefix_end(prefix), (after < prefix, False)):
            yield self.entries[key]

    # --- watching

    def watch(self, selection: Selection, since: int, revision: int) -> Watcher:
        """Start a watch, replaying the known changes after `since`.

        Raises:
            StatusError: 410 when changes after `since` are no longer kept.
        """
        if since < self.recent.floor:
            raise errors.expired(f"too old resource version: {since} ({self.recent.floor})")
        watcher = Watcher(selection, since, revision)
        for event in self.recent.since(since):
            watcher.offer(event)
        watched = self._watched_value(selection)
        if watched:
            self._watchers_at.setdefault(watched, set()).add(watcher)
        else:
            self._watchers.add(watcher)
        return watcher

    def unwatch(self, watcher: Watcher) -> None:
        """End a watch."""
        self._watchers.discard(watcher)
        watched = self._watched_value(watcher.selection)
        if watched and (there := self._watchers_at.get(watched)) is not None:
            there.discard(watcher)
            if not there:
                del self._watchers_at[watched]

    def watchers(self) -> Iterator[Watcher]:
        """All active watchers."""
        yield from self._watchers
        for there in self._watchers_at.values():
            yield from there

    def _watched_value(self, selection: Selection) -> str:
        return (selection.exact(self._indexed[0]) or "") if self._indexed is not None else ""

    def history(self, selection: Selection) -> Iterator[CacheEvent]:
        """The changes that are still kept of objects that are selected, or were."""
        namespace = selection.namespace
        for event in self.recent.events:
            entry = event.new or event.old
            if entry is not None and (not namespace or entry.namespace == namespace) and selection.matches(entry):
                yield event

    # --- keeping up

    def apply(self, key: bytes, new: Entry | None, revision: int, seen: float = 0.0) -> None:
        """Take in a change: the object after it, or None when it is gone, and when it was seen."""
        old = self.entries.get(key)
        if new is None and old is None:
            return
        if new is None:
            del self.entries[key]
        else:
            self.entries[key] = new
        event = CacheEvent(revision, old, new, seen)
        self.recent.append(event)
        for listener in self.listeners:
            listener(old, new)
        touched = self._reindex(key, old, new)
        shared = event.unfiltered() if self._watchers else None
        for watcher in self._watchers:
            watcher.offer(event, shared)
        for value in touched:
            for watcher in self._watchers_at.get(value, ()):
                watcher.offer(event)

    def _reindex(self, key: bytes, old: Entry | None, new: Entry | None) -> set[str]:
        if self._indexed is None:
            return set()
        read = self._indexed[1]
        before, after = read(old) if old else "", read(new) if new else ""
        if before and before != after and (there := self._entries_at.get(before)) is not None:
            there.pop(key, None)
            if not there:
                del self._entries_at[before]
        if after and new is not None:
            self._entries_at.setdefault(after, {})[key] = new
        return {v for v in (before, after) if v}

    def reset(self, entries: Iterable[Entry], revision: int) -> None:
        """Replace the contents with a fresh list. Watches end, because they may have missed changes."""
        for watcher in list(self.watchers()):
            watcher.end(errors.expired("the watch cache was reloaded; list again"))
        before, self.entries = self.entries, SortedDict((e.key, e) for e in entries)
        for listener in self.listeners:
            for entry in before.values():
                listener(entry, None)
            for entry in self.entries.values():
                listener(None, entry)
        self._entries_at.clear()
        self.recent = History(revision)
        if self._indexed is not None:
            for entry in self.entries.values():
                self._reindex(entry.key, None, entry)
