"""A cache of the objects of one resource, kept up to date by a list and a watch.

Level-triggered: a handler learns that an object is different now, not what happened in between. After an error the
informer watches again from where it was; when that revision is no longer kept it lists again and reports the
differences. An object that cannot be decoded, or a handler or index function that raises, affects no other object.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import math
from collections.abc import Callable, Collection, Iterable
from typing import Any, Generic, TypeVar

import msgspec

from kybern.api.errors import Reason, StatusError
from kybern.api.types.base import Object, ObjectMeta, decode
from kybern.backoff import Backoff
from kybern.client._findings import report_missed_change, report_stale_cache
from kybern.client.interface import Client, EventType, WatchEvent
from kybern.client.kinds import Kind
from kybern.key import Key

log = logging.getLogger(__name__)

T = TypeVar("T", bound=Object)

# Called with the old and new object; one is None for a creation or deletion.
Handler = Callable[[T | None, T | None], None]

# A list is decoded in steps of this many bytes, between which other tasks run.
_DECODE_STEP_BYTES = 1 << 20
# Likewise, handlers are told of this many objects at a time. 150,000 at once would cost a leader its Lease.
_APPLY_STEP = 500


class _Name(msgspec.Struct):
    name: str = ""
    namespace: str = ""


class _Named(msgspec.Struct):
    metadata: _Name


class Informer(Generic[T]):
    """A local copy of the objects of one resource, which follows their changes.

    Start `run` in a task and wait for `synced`. After that, reads are local and send no request.
    """

    def __init__(
        self,
        client: Client,
        kind: Kind[T],
        *,
        namespace: str = "",
        labels: str = "",
        fields: str = "",
        backoff: Backoff | None = None,
    ) -> None:
        self.kind = kind
        self.revision = 0
        # Why the cache is not being kept up to date; None while it is, and before the first attempt.
        self.error: Exception | None = None
        # The metadata of objects that exist but do not fit the view. The cache keeps their last good state, if any.
        self.undecodable: dict[Key, Object] = {}
        self._client = client
        self._selection = {"namespace": namespace, "labels": labels, "fields": fields}
        self._backoff = backoff or Backoff(base=0.2, cap=5.0)
        self._objects: dict[Key, T] = {}
        self._handlers: list[Handler[T]] = []
        self._indexers: dict[str, Callable[[T], Iterable[str]]] = {}
        self._indices: dict[str, dict[str, dict[Key, T]]] = {}
        self._synced = asyncio.Event()
        self._progress = asyncio.Condition()

    # --- reading

    def get(self, key: Key) -> T | None:
        """The object with this key, or None."""
        return self._objects.get(key)

    def all(self) -> Collection[T]:
        """Every object, in no particular order. A live view: do not await while iterating over it."""
        return self._objects.values()

    def indexed(self, index: str, value: str) -> Collection[T]:
        """The objects that the indexer `index` gave `value` for. A live view, as above."""
        return self._indices[index].get(value, {}).values()

    def __len__(self) -> int:
        return len(self._objects)

    async def synced(self) -> None:
        """Wait until the first list has been read and handed to the handlers."""
        await self._synced.wait()

    @property
    def has_synced(self) -> bool:
        """Whether the first list has been read."""
        return self._synced.is_set()

    async def reached(self, revision: int) -> None:
        """Wait until the cache has seen every change up to `revision`."""
        if self.revision >= revision:
            return
        async with self._progress:
            await self._progress.wait_for(lambda: self.revision >= revision)

    # --- setting up

    def on_change(self, handler: Handler[T]) -> Callable[[], None]:
        """Call `handler(old, new)` on the loop for each existing object and then for every change, in order.

        Returns a function that unsubscribes.
        """
        self._handlers = [*self._handlers, handler]
        for current in list(self._objects.values()):
            self._notify(handler, None, current)

        def end() -> None:
            # Copy the list: a handler may unsubscribe during dispatch.
            self._handlers = [h for h in self._handlers if h is not handler]

        return end

    def index(self, name: str, values: Callable[[T], Iterable[str]]) -> None:
        """Index the objects by the strings that `values` returns. Does nothing if the index exists."""
        if name in self._indexers:
            return
        self._indexers[name] = values
        self._indices[name] = {}
        for key, current in self._objects.items():
            self._index_add(name, key, current)

    # --- keeping up

    async def run(self) -> None:
        """List and watch until cancelled."""
        relist = not self.has_synced
        # When the last immediate relist began: a watch that expires again at once must not cause a busy loop.
        relisted_at = -math.inf
        loop = asyncio.get_running_loop()
        while True:
            try:
                if relist:
                    await self._list()
                    relist = False
                await self._watch()
            except StatusError as error:
                if error.reason in (Reason.EXPIRED, Reason.GONE):
                    log.info("%s: the watch's revision %d is gone, listing again", self.kind, self.revision)
                    relist = True
                    if loop.time() - relisted_at > self._backoff.cap:
                        relisted_at = loop.time()
                        continue
                self.error = error
            except Exception as error:
                log.exception("%s: listing or watching failed", self.kind)
                self.error, relist = error, True
            if self.error is not None:
                report_stale_cache(self.kind.resource, self.error)
            wait = self._backoff.next()
            log.info("%s: %s; trying again in %.1f s", self.kind, self.error, wait)
            await asyncio.sleep(wait)

    async def _list(self) -> None:
        result = await self._client.list(self.kind.resource, **self._selection)
        fresh: dict[Key, T] = {}
        undecodable: dict[Key, Object] = {}
        size = 0
        for document in result.items:
            if (item := self._decode(document, undecodable)) is not None:
                fresh[item.key] = item
            if (size := size + len(document)) > _DECODE_STEP_BYTES:
                size = 0
                await asyncio.sleep(0)
        self.undecodable = undecodable
        gone = [(key, None) for key in self._objects if key not in fresh and key not in undecodable]
        for number, (key, new) in enumerate(itertools.chain(gone, fresh.items()), 1):
            # Not by their revisions: a store that has gone back may have used one twice.
            if self._objects.get(key) != new:
                self._replace(key, new)
            if number % _APPLY_STEP == 0:
                await asyncio.sleep(0)
        self.error = None
        self._synced.set()
        # It is lower if the store has gone back; a watch from the old one would miss changes.
        self.revision = min(self.revision, result.revision)
        await self._advance(result.revision)

    async def _watch(self) -> None:
        selection: dict[str, Any] = self._selection
        async for events in self._client.watch(self.kind.resource, **selection, since=self.revision):
            # An empty batch only says that the watch has started; it may still fail on its first object.
            if events:
                self._backoff.reset()
                self.error = None
                for event in events:
                    self._apply(event)
                await self._advance(events[-1].revision)

    def _apply(self, event: WatchEvent) -> None:
        if event.type is EventType.BOOKMARK:
            return
        undecodable: dict[Key, Object] = {}
        current = self._decode(event.object, undecodable)
        deleted = event.type is EventType.DELETED
        if current is None and not deleted:
            self.undecodable |= undecodable
            return
        for key in undecodable if current is None else (current.key,):
            self.undecodable.pop(key, None)
            self._replace(key, None if deleted else current)

    def _decode(self, document: bytes, undecodable: dict[Key, Object]) -> T | None:
        """The view of a document; None, with its metadata added to `undecodable`, if it does not fit."""
        try:
            return self.kind.read(document)
        except (ValueError, msgspec.MsgspecError, RecursionError) as error:
            item = _metadata_only(document)
            log.warning("%s: cannot decode %s: %s", self.kind, item.key, error)
            undecodable[item.key] = item
            return None

    def _replace(self, key: Key, new: T | None) -> None:
        old = self._objects.pop(key, None) if new is None else self._objects.get(key)
        if old is None and new is None:
            return
        if old is not None:
            for name in self._indexers:
                self._index_remove(name, key, old)
        if new is not None:
            self._objects[key] = new
            for name in self._indexers:
                self._index_add(name, key, new)
        for handler in self._handlers:
            self._notify(handler, old, new)

    def _notify(self, handler: Handler[T], old: T | None, new: T | None) -> None:
        try:
            handler(old, new)
        except Exception as error:
            key = (new or old or Object()).key
            log.exception("%s: an event handler failed for %s", self.kind, key)
            report_missed_change(self.kind.resource, key, error)

    async def _advance(self, revision: int) -> None:
        if revision > self.revision:
            self.revision = revision
            async with self._progress:
                self._progress.notify_all()

    def _index_values(self, name: str, current: T) -> Iterable[str]:
        try:
            return tuple(self._indexers[name](current))
        except Exception as error:
            log.exception("%s: the index %s leaves out %s", self.kind, name, current.key)
            report_missed_change(self.kind.resource, current.key, error)
            return ()

    def _index_add(self, name: str, key: Key, current: T) -> None:
        for value in self._index_values(name, current):
            self._indices[name].setdefault(value, {})[key] = current

    def _index_remove(self, name: str, key: Key, old: T) -> None:
        index = self._indices[name]
        for value in self._index_values(name, old):
            if (entries := index.get(value)) is not None:
                entries.pop(key, None)
                if not entries:
                    del index[value]


def _metadata_only(document: bytes) -> Object:
    """As much of a document's metadata as can be decoded."""
    with contextlib.suppress(ValueError, msgspec.MsgspecError, RecursionError):
        return decode(document, Object)
    with contextlib.suppress(ValueError, msgspec.MsgspecError, RecursionError):
        named = msgspec.json.decode(document, type=_Named).metadata
        return Object(metadata=ObjectMeta(name=named.name, namespace=named.namespace))
    return Object()


class Informers:
    """Shares one informer per kind among all that read it, and runs them."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._informers: dict[Any, Informer[Any]] = {}
        self._tasks: asyncio.TaskGroup | None = None
        self._running: dict[Any, asyncio.Task[None]] = {}

    def of(self, kind: Kind[T]) -> Informer[T]:
        """The shared informer for a kind. It starts with `run`, or immediately if that is running."""
        if kind not in self._informers:
            self._informers[kind] = Informer(self._client, kind)
            self._start(self._informers[kind])
        return self._informers[kind]

    def drop(self, kind: Kind[Any]) -> None:
        """Stop the informer of a kind that is no longer served."""
        self._informers.pop(kind, None)
        task = self._running.pop(kind, None)
        if task is not None:
            task.cancel()

    async def run(self) -> None:
        """Run all current and future informers until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            self._tasks = tasks
            try:
                for informer in self._informers.values():
                    self._start(informer)
                # Wait forever: an empty task group would exit and accept no more tasks.
                await asyncio.get_running_loop().create_future()
            finally:
                self._tasks = None
                self._running.clear()

    def _start(self, informer: Informer[Any]) -> None:
        if self._tasks is not None:
            task = self._tasks.create_task(informer.run(), name=f"informer-{informer.kind}")
            self._running[informer.kind] = task

    async def synced(self) -> None:
        """Wait until every informer has read its first list."""
        for informer in list(self._informers.values()):
            await informer.synced()
