"""Reads the changes before a freshly filled cache's revision from the store, so that watches resume across a restart.

Without them every client has to list again. Each node lists all Nodes, which costs nodes squared.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable

from kybern.api.resources import EVENTS
from kybern.client.store import Change, CompactedError, KeyValue, StoreClient, StoreUnavailableError
from master.storage import keys
from master.storage.cache.history import RING_EVENTS, History
from master.storage.cache.resource import ResourceCache
from master.storage.cache.watcher import CacheEvent
from master.storage.entry import Entry, UnreadableError, from_store

log = logging.getLogger(__name__)

# Seconds by which this may delay a start.
_TIMEOUT = 15.0
# The more nodes would list again, the more history is worth reading.
REVISIONS_PER_NODE = 100

CacheOf = Callable[[bytes], ResourceCache | None]


async def backfill(
    store: StoreClient, caches: Iterable[ResourceCache], cache_of: CacheOf, revision: int, nodes: int
) -> None:
    """Give caches that are at `revision` the history that the store still has. If that fails, they get none."""
    # Nobody resumes a watch of Events at a great cost, and they are many.
    wanted = [cache for cache in caches if cache.resource != EVENTS]
    since = max(1, revision - min(RING_EVENTS, REVISIONS_PER_NODE * nodes))
    try:
        async with asyncio.timeout(_TIMEOUT):
            while since < revision:
                histories = {cache: History(since) for cache in wanted}
                try:
                    await _read(store, histories, cache_of, since, revision)
                except CompactedError as error:
                    since = max(since + 1, error.compact_revision)
                else:
                    for cache, history in histories.items():
                        cache.recent = history
                    return
    except (StoreUnavailableError, TimeoutError) as error:
        log.warning("cannot read the store's history (%s), so clients will list again", str(error) or "timeout")


async def _read(
    store: StoreClient, histories: dict[ResourceCache, History], cache_of: CacheOf, since: int, revision: int
) -> None:
    # All keys: if the last change was outside the registry, only the next progress report would end this.
    batches = store.watch(b"\0", b"\0", since=since)
    async with contextlib.aclosing(batches):  # type: ignore[type-var] # all stores' are generators
        async for batch in batches:
            for change in batch.changes:
                cache, at = cache_of(change.value.key), change.value.mod_revision
                if (
                    cache is None
                    or cache not in histories
                    or at > revision
                    or not change.value.key.startswith(keys.REGISTRY)
                ):
                    continue
                if (event := _event(cache, change)) is not None:
                    histories[cache].append(event)
                else:
                    # A watch must not resume across a change that it cannot be told.
                    histories[cache] = History(at)
            if batch.revision >= revision:
                return


def _event(cache: ResourceCache, change: Change) -> CacheEvent | None:
    """None if the object before or after the change is not known."""
    names = keys.split_object_key(change.value.key, cache.prefix, namespaced=cache.resource.namespaced)
    if names is None or (change.previous is None and change.value.version != 1):
        return None

    def entry(pair: KeyValue | None) -> Entry | None:
        return from_store(pair, *names) if pair is not None else None

    try:
        old, new = entry(change.previous), entry(None if change.deleted else change.value)
    except (ValueError, UnreadableError):
        return None
    return cache.event(old, new, change.value.mod_revision)
