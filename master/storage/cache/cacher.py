"""Feeds the resource caches from one watch on the store, and knows how fresh they are."""

from __future__ import annotations

import asyncio
import heapq
import itertools
import logging
import math
from collections.abc import Callable, Coroutine, Iterable
from typing import Any

from kybern.api import errors
from kybern.api.errors import Cause, StatusError
from kybern.api.resources import EVENTS, NODES, Registry, Resource
from kybern.backoff import Backoff
from kybern.client.paging import pages
from kybern.client.store import Change, CompactedError, StoreUnavailableError, prefix_end
from kybern.clock import Clock, SystemClock, until_tick
from master.storage import keys
from master.storage.cache import history
from master.storage.cache.backfill import backfill
from master.storage.cache.packed import PackedEvent
from master.storage.cache.resource import Listener, ResourceCache
from master.storage.entry import Entry, UnreadableError, from_store
from master.storage.store import Storage

log = logging.getLogger(__name__)

# The interval between bookmarks, in seconds.
BOOKMARK_INTERVAL = 5.0
# Longest wait for a revision that a read asks for, and how often the store is asked for its progress meanwhile.
FRESH_TIMEOUT = 5.0
PROGRESS_INTERVAL = 0.1
# Admission uses the cache without asking the store if it was known to be complete this many seconds ago.
MAX_ADMISSION_LAG = 0.5
# The cache is compared with the store this often, and is stale when that has failed for longer than an election takes.
_SYNC_CHECK_INTERVAL = 2.0
STALE_AFTER = 10.0
# Changes between two checks of the memory that all histories take together.
_TRIM_EVERY = 100
# A new epoch skips a revision for each microsecond. No overloaded watch misses this many.
_MIN_EPOCH_JUMP = 1_000_000


class Cacher:
    """The watch cache of all resources. Run it in a task; reads wait until the cache has been filled once."""

    def __init__(self, storage: Storage, registry: Registry, clock: Clock | None = None) -> None:
        self._storage = storage
        self._clock = clock or SystemClock()
        self._registry = registry
        self._caches: dict[bytes, ResourceCache] = {}
        self._synced = asyncio.Event()
        self.revision = 0
        # The cache holds everything that was stored before this loop time.
        self._fresh_at = -math.inf
        # A later such time, which holds once the cache has reached this revision.
        self._next_fresh: tuple[float, int] | None = None
        storage.on_revision = self._note_revision
        # Whether it has been behind the store, or cut off from it, for `STALE_AFTER`.
        self.stale = False
        self._waiters: list[tuple[int, int, asyncio.Future[None]]] = []
        self._numbers = itertools.count()
        self._progress_wanted = asyncio.Event()
        self._changes = itertools.count(1)
        # How often the cache was filled, and what happens to resources while they are added.
        self._fills = 0
        self._filling = False
        self._missed: dict[bytes, list[Change]] = {}
        # Whether the store was seen behind the cache, and what ends the running watch then.
        self._ahead = False
        self._interrupt: asyncio.Timeout | None = None
        self._new_epoch = asyncio.Event()
        for resource in registry.stored():
            self.add(resource)

    def add(self, resource: Resource) -> None:
        """Keep a resource's objects too; those that are stored already come with the next fill."""
        cache = ResourceCache(resource)
        self._caches.setdefault(cache.prefix, cache)

    async def grow(self, resource: Resource) -> None:
        """Add a resource to the running cache, and wait until its stored objects are loaded.

        Raises:
            StatusError: when the store does not answer.
        """
        prefix = keys.resource_prefix(resource)
        while prefix not in self._caches:
            cache, fills = ResourceCache(resource), self._fills
            if self._filling:
                raise errors.not_synced("the watch cache is being filled")
            missed = self._missed[prefix] = []
            try:
                entries, revision = await self._stored(cache)
            finally:
                del self._missed[prefix]
            if fills != self._fills or self._filling:
                # The watch has been interrupted: nobody knows what else was missed.
                continue
            cache.reset(entries, revision)
            self._caches[prefix] = cache
            self._apply(change for change in missed if change.value.mod_revision > revision)

    async def _stored(self, cache: ResourceCache) -> tuple[list[Entry], int]:
        """The stored objects of a resource, and the revision at which they were read."""
        loaded: list[Entry] = []
        # At the watch's revision: from a later one, the changes that are still on their way would turn objects back.
        revision = self.revision
        async for page in pages(self._storage, cache.prefix, prefix_end(cache.prefix), revision):
            revision = revision or page.revision
            entries = (_entry(cache, pair.key, Change(pair, None)) for pair in page.items)
            loaded += [entry for entry in entries if entry is not None]
        return loaded, revision

    def shrink(self, resource: Resource) -> None:
        """Forget the objects of a resource that is no longer served; its watches end."""
        cache = self._caches.pop(keys.resource_prefix(resource), None)
        for watcher in list(cache.watchers()) if cache is not None else ():
            watcher.end(errors.no_such_path())

    def of(self, resource: Resource) -> ResourceCache:
        """The cache of a resource.

        Raises:
            StatusError: 503 when the cache has not been filled yet.
        """
        if not self._synced.is_set():
            raise errors.not_synced("the watch cache is being filled")
        cache = self._caches.get(keys.resource_prefix(resource))
        if cache is None:
            # A custom resource whose definition went while the request was on its way.
            raise errors.no_such_path()
        return cache

    @property
    def caches(self) -> list[ResourceCache]:
        """The caches of all resources."""
        return list(self._caches.values())

    def follow(self, resource: Resource, listener: Listener) -> None:
        """Notify a listener of every change to a resource's objects, before any reader can see it."""
        self.add(resource)
        self._caches[keys.resource_prefix(resource)].listeners.append(listener)

    def count(self, resource: Resource) -> int:
        """How many objects of a resource it holds; 0 before it is filled."""
        cache = self._caches.get(keys.resource_prefix(resource))
        return len(cache.entries) if cache is not None else 0

    @property
    def ready(self) -> bool:
        """Whether the cache has been filled."""
        return self._synced.is_set()

    async def synced(self) -> None:
        """Wait until the cache has been filled."""
        await self._synced.wait()

    async def restart_on_new_epoch(self, run: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a component, and start it anew after a restore: its fence and what it remembers are void then."""
        while True:
            async with asyncio.TaskGroup() as tasks:
                component = tasks.create_task(run(), name="component")
                await self._new_epoch.wait()
                component.cancel()

    # --- freshness

    async def fresh(self) -> None:
        """Wait until the cache holds everything that was stored before this call.

        Raises:
            StatusError: 503 when the store does not answer, or its watch does not follow.
        """
        began, known = asyncio.get_running_loop().time(), self.revision
        try:
            revision = await self._storage.revision()
        except StatusError as error:
            raise errors.not_synced(error.message) from error
        if revision < known <= self.revision and not self._ahead:
            # The store's watch would wait in silence until that revision comes again.
            log.warning("the store has gone back from revision %d to %d, reloading the watch cache", known, revision)
            self._ahead, self._fresh_at, self._next_fresh = True, -math.inf, None
            if self._interrupt is not None:
                self._interrupt.reschedule(0)
        if self._ahead:
            raise errors.not_synced("the store has gone back, and the watch cache is being filled")
        if not await self._wait_for(revision):
            raise errors.not_synced(f"the watch cache is at revision {self.revision}, behind the store's {revision}")
        self._fresh_at, self.stale = max(self._fresh_at, began), False

    def _note_revision(self, began: float, revision: int) -> None:
        """Take the answer to another request for that of `fresh`, so that a busy master need not ask."""
        # A lower revision may be that of a store that has gone back, which `fresh` must find out.
        if revision >= self.revision and not self._ahead and not self._filling:
            self._next_fresh = self._next_fresh or (began, revision)
            self._advance(self.revision)

    def fresh_within(self, seconds: float) -> bool:
        """Whether the cache is known to hold everything that was stored more than `seconds` ago."""
        return asyncio.get_running_loop().time() - self._fresh_at <= seconds

    def check_current(self) -> None:
        """Refuse to answer from a cache that is unfilled or stale; another master may know better.

        Raises:
            StatusError: 503.
        """
        if not self.ready:
            raise errors.not_synced("the watch cache is being filled")
        if self.stale:
            raise _stale()

    async def _check_sync(self) -> None:
        await self._synced.wait()
        while True:
            await asyncio.sleep(until_tick(_SYNC_CHECK_INTERVAL))
            if self.stale or not self.fresh_within(_SYNC_CHECK_INTERVAL / 2):
                try:
                    await self.fresh()
                except StatusError as error:
                    log.log(logging.DEBUG if self.stale else logging.INFO, "%s", error)

    async def _notice_stale(self) -> None:
        """Notice a lost store or a stuck watch. Watches end then: their bookmarks would say that nothing changes.

        Apart from the checks, since a call to a lost store may take longer than `STALE_AFTER` to fail.
        """
        await self._synced.wait()
        # Counted in rounds, not on the clock: this process may have been paused.
        unconfirmed = 0.0
        while True:
            before = self._fresh_at
            await asyncio.sleep(until_tick(_SYNC_CHECK_INTERVAL))
            unconfirmed = 0.0 if self._fresh_at > before else unconfirmed + _SYNC_CHECK_INTERVAL
            if unconfirmed > STALE_AFTER and not self.stale:
                log.warning("%s; answering 503 until it has", _stale())
                self.stale = True
                for watcher in [w for cache in self._caches.values() for w in cache.watchers()]:
                    watcher.end(_stale())

    async def reached(self, revision: int) -> None:
        """Wait until the cache has seen every change up to a revision.

        Raises:
            StatusError: 504 when that takes too long; the client may have made the revision up. 503 when stale.
        """
        self.check_current()
        if not await self._wait_for(revision):
            raise _too_large(revision, self.revision)

    async def _wait_for(self, revision: int) -> bool:
        if self.revision >= revision:
            return True
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiters, (revision, next(self._numbers), future))
        self._progress_wanted.set()
        try:
            async with asyncio.timeout(FRESH_TIMEOUT):
                await future
        except TimeoutError:
            return False
        return True

    def _advance(self, revision: int) -> None:
        self.revision = max(self.revision, revision)
        if self._next_fresh is not None and self._next_fresh[1] <= self.revision:
            self._fresh_at, self._next_fresh = max(self._fresh_at, self._next_fresh[0]), None
        while self._waiters and self._waiters[0][0] <= self.revision:
            future = heapq.heappop(self._waiters)[2]
            if not future.done():
                future.set_result(None)

    # --- running

    async def run(self) -> None:
        """Fill and follow until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow(), name="watch-cache")
            tasks.create_task(self._bookmarks(), name="watch-bookmarks")
            tasks.create_task(self._ask_for_progress(), name="watch-progress")
            tasks.create_task(self._check_sync(), name="watch-sync-check")
            tasks.create_task(self._notice_stale(), name="watch-stale-check")

    async def _follow(self) -> None:
        backoff = Backoff(base=0.1, cap=2.0)
        filled = False
        while True:
            try:
                if not filled or self._ahead:
                    await self._fill()
                    filled = True
                await self._watch(backoff)
            except CompactedError as error:
                log.warning("the watch cache has missed changes (%s), reloading it", error)
                filled = False
            except (StoreUnavailableError, StatusError) as error:
                wait = backoff.next()
                log.warning("the watch cache has lost the store (%s), trying again in %.1f s", error, wait)
                await asyncio.sleep(wait)

    async def _fill(self) -> None:
        self._filling, self._next_fresh = True, None
        by_prefix: dict[bytes, list[Entry]] = {prefix: [] for prefix in self._caches}
        for resource_cache in self._caches.values():
            for key in list(resource_cache.unreadable):
                resource_cache.set_unreadable(key, None)
        revision = 0
        async for page in pages(self._storage.store, keys.REGISTRY, prefix_end(keys.REGISTRY)):
            revision = revision or page.revision
            for pair in page.items:
                cache = self._cache_of(pair.key)
                entry = _entry(cache, pair.key, Change(pair, None)) if cache else None
                if cache is not None and entry is not None:
                    by_prefix[cache.prefix].append(entry)
        for prefix, entries in by_prefix.items():
            # A custom resource may have gone meanwhile.
            if prefix in self._caches:
                self._caches[prefix].reset(entries, revision)
        # Only at the start: later, readers would see the new objects under the old revision meanwhile.
        if not self.ready:
            nodes = len(by_prefix.get(keys.resource_prefix(NODES), ()))
            await backfill(self._storage.store, self._caches.values(), self._cache_of, revision, nodes)
            self._trim()
        self._fills += 1
        self._filling = False
        if self.ready and (self._ahead or not 0 <= revision - self.revision < _MIN_EPOCH_JUMP):
            self._new_epoch.set()
            self._new_epoch = asyncio.Event()
        # A store that was restored from a backup may be behind what we knew.
        self.revision, self._ahead = 0, False
        self._advance(revision)
        self._synced.set()
        log.info("watch cache filled with %d objects at revision %d", sum(map(len, by_prefix.values())), revision)

    async def _watch(self, backoff: Backoff) -> None:
        since = self.revision
        try:
            async with asyncio.timeout(None) as self._interrupt:
                async for batch in self._storage.store.watch(keys.REGISTRY, prefix_end(keys.REGISTRY), since=since):
                    backoff.reset()
                    self._apply(batch.changes)
                    self._advance(batch.revision)
        except TimeoutError:
            if not self._ahead:
                raise
        finally:
            self._interrupt = None

    def _apply(self, changes: Iterable[Change]) -> None:
        now = self._clock.now().timestamp()
        for change in changes:
            if (cache := self._cache_of(change.value.key)) is None:
                for prefix, missed in self._missed.items():
                    if change.value.key.startswith(prefix):
                        missed.append(change)
                continue
            entry = None if change.deleted else _entry(cache, change.value.key, change)
            if change.deleted:
                cache.set_unreadable(change.value.key, None)
            elif change.value.key in cache.unreadable:
                # The object exists, so it must not appear to be deleted.
                continue
            cache.apply(change.value.key, entry, change.value.mod_revision, now)
            if next(self._changes) % _TRIM_EVERY == 0:
                self._trim()

    def _trim(self) -> None:
        history.trim([cache.recent for cache in self._caches.values()])

    def _cache_of(self, key: bytes) -> ResourceCache | None:
        parts = key.split(b"/", 4)
        if len(parts) < 4:
            return None
        cache = self._caches.get(b"/registry/%b/" % parts[2])
        return cache or self._caches.get(b"/registry/%b/%b/" % (parts[2], parts[3]))

    async def _bookmarks(self) -> None:
        while True:
            await asyncio.sleep(until_tick(BOOKMARK_INTERVAL))
            for cache in self._caches.values():
                for watcher in cache.bookmarked:
                    watcher.bookmark(self.revision)

    async def _ask_for_progress(self) -> None:
        """While reads wait for a revision: changes outside of the registry move it too, and no event tells of them."""
        while True:
            await self._progress_wanted.wait()
            self._waiters = [w for w in self._waiters if not w[2].done()]
            heapq.heapify(self._waiters)
            if not self._waiters:
                self._progress_wanted.clear()
                continue
            try:
                await self._storage.store.request_progress()
            except StoreUnavailableError as error:
                log.debug("no progress from the store: %s", error)
            await asyncio.sleep(PROGRESS_INTERVAL)

    def stop(self) -> None:
        """End every watch: this server is going away."""
        for cache in self._caches.values():
            for watcher in cache.watchers():
                watcher.end(errors.unavailable("this API server is shutting down"))


def _entry(cache: ResourceCache, key: bytes, change: Change) -> Entry | None:
    names = keys.split_object_key(key, cache.prefix, namespaced=cache.resource.namespaced)
    cache.set_unreadable(key, None)
    try:
        entry = from_store(change.value, *names) if names is not None else None
    except ValueError:
        log.warning("the value of %r was not written by an API server, ignoring it", key)
        return None
    except UnreadableError as error:
        log.error("%s", error)  # noqa: TRY400 - its text says all
        cache.set_unreadable(key, error)
        return None
    return PackedEvent(entry) if entry is not None and cache.resource == EVENTS else entry


def _stale() -> StatusError:
    return errors.not_synced(f"the watch cache has not caught up with the store for {STALE_AFTER:g} s")


def _too_large(requested: int, current: int) -> StatusError:
    error = errors.timeout(f"Too large resource version: {requested}, current: {current}")
    error.causes = (Cause("", "Too large resource version", "ResourceVersionTooLarge"),)
    error.retry_after = 1
    return error
