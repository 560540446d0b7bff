"""Gets, lists and watches: how fresh, which objects, in which pages."""

from __future__ import annotations

import base64
import itertools
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass

import msgspec

from kybern.api import errors, offload, work_budget
from kybern.api.errors import Cause, CauseType, StatusError
from kybern.api.metadata import encode, splice_resource_version
from kybern.api.resources import EVENTS, Resource
from kybern.client.interface import EventType, WatchEvent
from kybern.client.paging import MIN_KEYS, limit_after
from kybern.client.store import KeyValue, prefix_end
from master.apiserver.registry.context import ServerContext
from master.apiserver.writes.scale import scale_bytes
from master.interface import Listed, ListOptions, Target, WatchOptions
from master.storage import keys
from master.storage.cache.resource import ResourceCache, Snapshot
from master.storage.cache.selection import Selection
from master.storage.cache.watcher import MAX_BATCH_BYTES
from master.storage.entry import Entry, from_store

INITIAL_EVENTS_END = "k8s.io/initial-events-end"
# A page from the store ends at this size, whatever its limit: unlike one from the cache, it is a copy.
MAX_PAGE_BYTES = 32 << 20
_EXACT = "Exact"
_NOT_OLDER = "NotOlderThan"


class Reader:
    """Reads from the watch cache; single objects as of now, and old revisions, from the store."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    async def get(self, target: Target, resource_version: str) -> bytes:
        """One object, or its subresource."""
        entry = await self._entry(target, resource_version)
        if entry is None:
            raise errors.not_found(target.resource.plural, target.resource.group, target.name)
        if target.subresource == "scale":
            return scale_bytes(target.resource, entry.document(), entry.revision)
        return entry.raw

    async def _entry(self, target: Target, resource_version: str) -> Entry | None:
        if not resource_version:
            return await self._context.storage.read(target.resource, target.namespace, target.name)
        await self._context.cacher.reached(parse_revision(resource_version))
        cache = self._context.cacher.of(target.resource)
        # A miss may be lag, or an object that cannot be read; neither is a 404.
        return cache.get(target.namespace, target.name) or await self._entry(target, "")

    # --- lists

    async def list(self, selection: Selection, options: ListOptions) -> Listed:
        """The selected objects."""
        if options.limit < 0:
            raise errors.bad_request("limit: Invalid value: must not be negative")
        if options.continue_token:
            if options.resource_version not in ("", "0"):
                raise errors.bad_request("specifying resource version is not allowed when using continue")
            return await self._page(selection, options, _decode_token(options.continue_token))
        if options.resource_version_match == _EXACT:
            revision = parse_revision(options.resource_version)
            if not revision:
                raise errors.bad_request(
                    'resourceVersionMatch: Forbidden: resourceVersionMatch "Exact" is forbidden for '
                    'resourceVersion "0" or without one'
                )
            return await self._page(selection, options, _ContinueToken(revision, ""))
        if options.resource_version_match not in ("", _NOT_OLDER):
            raise errors.bad_request(
                f'resourceVersionMatch: Unsupported value: "{options.resource_version_match}": '
                'supported values: "Exact", "NotOlderThan", ""'
            )
        await self._as_fresh_as(options.resource_version)
        return await self._cached(selection, options)

    async def _as_fresh_as(self, resource_version: str) -> None:
        cacher = self._context.cacher
        if resource_version:
            await cacher.reached(parse_revision(resource_version))
        else:
            await cacher.fresh()

    async def _cached(self, selection: Selection, options: ListOptions, after: bytes = b"") -> Listed:
        cacher = self._context.cacher
        cache = cacher.of(selection.resource)
        _check_complete(cache, selection)
        return await self._listed(cache, selection, options.limit, cacher.revision, after)

    async def _listed(
        self, cache: ResourceCache | Snapshot, selection: Selection, limit: int, revision: int, after: bytes
    ) -> Listed:
        # Nothing awaits until the candidates are copied, so that items and revision belong together.
        # One more than the limit tells whether there is another page.
        fetch_limit = limit + 1 if limit else None
        remaining = None
        if selection.everything:
            entries = list(itertools.islice(cache.candidates(selection, after), fetch_limit))
            if len(entries) == fetch_limit:
                remaining = cache.count(selection, entries[-2].key)
        else:
            entries = await selection.among(list(cache.candidates(selection, after)), fetch_limit)
        token = ""
        if len(entries) == fetch_limit:
            entries.pop()
            token = _encode_token(selection, revision, entries[-1].key)
        return Listed(await _documents(selection.resource, entries), revision, token, remaining)

    async def _page(self, selection: Selection, options: ListOptions, token: _ContinueToken) -> Listed:
        """Objects as of an old revision: from the cache while its history reaches back, or else from the store."""
        prefix = keys.namespace_prefix(selection.resource, selection.namespace)
        after = prefix + token.start.encode() if token.start else b""
        if token.rv < 0:
            # Consistency was lost before, and the client has agreed to go on without.
            await self._context.cacher.fresh()
            return await self._cached(selection, options, after)
        try:
            if (snapshot := await self._snapshot(selection.resource, token.rv)) is not None:
                return await self._listed(snapshot, selection, options.limit, token.rv, after)
            return await self._list_at_revision(selection, options.limit, token.rv, prefix, after)
        except StatusError as error:
            if error.code == 410 and token.start:
                error.continue_token = _encode(_ContinueToken(-1, token.start))
                error.message = (
                    "The provided continue parameter is too old to display a consistent list result. You can start a "
                    "new list without the continue parameter, or use the continue token in this response to retrieve "
                    "the remainder of the results. Continuing with the provided token results in an inconsistent list "
                    "- objects that were created, modified, or deleted between the time the first chunk was returned "
                    "and now may show up in the list."
                )
            raise

    async def _snapshot(self, resource: Resource, revision: int) -> Snapshot | None:
        cacher = self._context.cacher
        if revision > cacher.revision:
            return None
        # So that a compacted revision gets 410 from every master, whatever each still remembers.
        await self._context.storage.range(keys.resource_prefix(resource), None, revision=revision)
        return cacher.of(resource).as_of(revision) if revision <= cacher.revision else None

    async def _list_at_revision(
        self, selection: Selection, limit: int, revision: int, prefix: bytes, after: bytes
    ) -> Listed:
        start = after + b"\0" if after else prefix
        items: list[Entry] = []
        latest = await self._context.storage.revision()
        if revision > latest:
            await self._context.cacher.reached(revision)
        count, size = MIN_KEYS, 0
        while True:
            if limit and selection.everything:
                count = min(count, limit - len(items))
            page = await self._context.storage.range(start, prefix_end(prefix), limit=count, revision=revision)
            for index, pair in enumerate(page.items):
                await work_budget.pace(work_budget.to_decode(len(pair.value)))
                entry = self._read(selection, pair)
                if entry is None or not selection.matches(entry):
                    continue
                items.append(entry)
                size += entry.length
                if limit and (len(items) == limit or size >= MAX_PAGE_BYTES):
                    left = page.count - index - 1
                    if not left:
                        return Listed([e.raw for e in items], revision)
                    remaining = left if selection.everything else None
                    token = _encode_token(selection, revision, entry.key)
                    return Listed([e.raw for e in items], revision, token, remaining)
            if not page.more:
                return Listed([e.raw for e in items], revision)
            start, count = page.items[-1].key + b"\0", limit_after(page)

    def _read(self, selection: Selection, pair: KeyValue) -> Entry | None:
        resource = selection.resource
        names = keys.split_object_key(pair.key, keys.resource_prefix(resource), namespaced=resource.namespaced)
        try:
            return from_store(pair, *names) if names is not None else None
        except ValueError:
            return None

    # --- watches

    async def watch(self, selection: Selection, options: WatchOptions) -> AsyncGenerator[Sequence[WatchEvent], None]:
        """Batches of changes. An empty first batch signals that the watch has started."""
        cacher = self._context.cacher
        since = parse_revision(options.resource_version)
        begin = not since or options.send_initial_events
        if begin:
            await self._as_fresh_as(options.resource_version)
        cacher.check_current()
        if since > cacher.revision:
            await self._check_not_future(since)
        cache = cacher.of(selection.resource)
        initial: list[Entry] = []
        if begin:
            _check_complete(cache, selection)
            since = cacher.revision
            initial = list(cache.candidates(selection))
        watcher = cache.watch(selection, since, cacher.revision, skip_heartbeats=options.skip_heartbeats)
        watcher.repeats_bookmarks = options.repeat_bookmarks
        cache.bookmarked.update([watcher] if options.periodic_bookmarks else ())
        if options.on_start is not None:
            options.on_start(watcher.is_current)
        try:
            yield []
            if not selection.everything:
                initial = await selection.among(initial)
            for batch in offload.batches(initial, lambda entry: entry.length, MAX_BATCH_BYTES):
                await work_budget.pace(work_budget.to_stream(sum(entry.length for entry in batch)))
                yield [WatchEvent(EventType.ADDED, e.raw, e.revision) for e in batch]
            # Otherwise the watch would keep these versions in memory for as long as it lasts.
            initial = batch = []
            if options.send_initial_events:
                yield [_bookmark(selection.resource, since, initial_end=True)]
            while True:
                events = await watcher.next()
                if events[-1].type is EventType.BOOKMARK:
                    events = list(events)
                    last = events.pop()
                    if options.bookmarks:
                        events.append(_bookmark(selection.resource, last.revision))
                if events:
                    yield events
        finally:
            cache.unwatch(watcher)

    async def _check_not_future(self, revision: int) -> None:
        """Refuse a revision from a history that the store has lost. Waiting for it would skip changes.

        With 410, not the 504 of gets and lists: every client lists again after that.
        """
        cacher = self._context.cacher
        await cacher.fresh()
        if revision > cacher.revision:
            raise errors.expired(f"Too large resource version: {revision}, current: {cacher.revision}; list again")


def _check_complete(cache: ResourceCache, selection: Selection) -> None:
    """Fail if an object that cannot be read might be selected."""
    name = selection.exact("metadata.name") if cache.unreadable else None
    if not name or any(key.endswith(f"/{name}".encode()) for key in cache.unreadable):
        cache.check(selection.namespace)


async def _documents(resource: Resource, entries: Sequence[Entry]) -> Sequence[bytes]:
    if resource != EVENTS:
        return [entry.raw for entry in entries]
    # The cache keeps them compressed.
    weight = work_budget.to_scan(sum(entry.length for entry in entries))
    return await work_budget.run(lambda: [entry.raw for entry in entries], weight)


def check_watch(options: WatchOptions) -> None:
    """Refuse options that contradict each other.

    Raises:
        StatusError: 422.
    """
    if options.send_initial_events and not options.bookmarks:
        text = "Forbidden: sendInitialEvents requires setting allowWatchBookmarks to true"
        cause = Cause("allowWatchBookmarks", text, CauseType.FORBIDDEN)
        raise errors.invalid("ListOptions", "meta.k8s.io", "", [cause])


def _bookmark(resource: Resource, revision: int, *, initial_end: bool = False) -> WatchEvent:
    metadata = {"creationTimestamp": None, **({"annotations": {INITIAL_EVENTS_END: "true"}} if initial_end else {})}
    document = {"apiVersion": resource.api_version, "kind": resource.kind, "metadata": metadata}
    return WatchEvent(EventType.BOOKMARK, splice_resource_version(encode(document), revision), revision)


def parse_revision(text: str) -> int:
    """A resourceVersion as a number; 0 when there is none.

    Raises:
        StatusError: 400 when it is malformed.
    """
    if not text:
        return 0
    if not text.isdecimal() or not text.isascii():
        raise errors.bad_request(f'resourceVersion: Invalid value: "{text}": must be a resource version of this API')
    return int(text)


# --- continue tokens


@dataclass(frozen=True, slots=True)
class _ContinueToken:
    """Where a list continues: after which key (without the prefix), and at which revision (-1 for any)."""

    rv: int
    start: str
    v: str = "meta.k8s.io/v1"


def _encode(token: _ContinueToken) -> str:
    return base64.urlsafe_b64encode(msgspec.json.encode(token)).decode().rstrip("=")


def _encode_token(selection: Selection, revision: int, last: bytes) -> str:
    prefix = keys.namespace_prefix(selection.resource, selection.namespace)
    return _encode(_ContinueToken(revision, last[len(prefix) :].decode()))


def _decode_token(text: str) -> _ContinueToken:
    try:
        token = msgspec.json.decode(base64.urlsafe_b64decode(text + "=" * (-len(text) % 4)), type=_ContinueToken)
    except (ValueError, msgspec.DecodeError):
        raise errors.bad_request("continue key is not valid") from None
    if token.rv == 0 or token.start.startswith("/") or ".." in token.start.split("/"):
        raise errors.bad_request("continue key is not valid")
    return token
