"""Serves the kinds that CustomResourceDefinitions define: follows them in the watch cache, on every API server.

A kind is served once its names are accepted (a controller does that) and its stored objects are in the cache.
"""

from __future__ import annotations

import asyncio
import logging

from kybern.api.custom.resources import Converter, Made, resources_of
from kybern.api.errors import StatusError
from kybern.api.kinds.extensions import CUSTOM_RESOURCE_DEFINITIONS, ESTABLISHED, condition
from kybern.api.resources import Registry
from kybern.backoff import Backoff
from master.storage.cache.cacher import Cacher
from master.storage.cache.selection import Selection
from master.storage.entry import Entry

log = logging.getLogger(__name__)


class Definitions:
    """Keeps a registry in step with the definitions. Run it in a task."""

    def __init__(self, registry: Registry, cacher: Cacher, converter: Converter) -> None:
        self._registry = registry
        self._cacher = cacher
        self._converter = converter
        # The source and the resources of each definition, by name.
        self._served: dict[str, tuple[str, Made]] = {}
        self._complete = asyncio.Event()

    @property
    def ready(self) -> bool:
        """Whether the kinds that were defined when this server started are served."""
        return self._complete.is_set()

    async def complete(self) -> None:
        """Wait until they are."""
        await self._complete.wait()

    async def run(self) -> None:
        """Follow the definitions until cancelled."""
        await self._cacher.synced()
        backoff = Backoff(base=0.1, cap=5.0)
        while True:
            try:
                await self._follow(backoff)
            except StatusError as error:
                # The watch has ended, or the store does not answer: look at all definitions again.
                wait = backoff.next()
                log.info("definitions of custom resources: %s; retrying in %.1f s", error, wait)
                await asyncio.sleep(wait)

    async def _follow(self, backoff: Backoff) -> None:
        cache = self._cacher.of(CUSTOM_RESOURCE_DEFINITIONS)
        watcher = cache.watch(Selection(CUSTOM_RESOURCE_DEFINITIONS), self._cacher.revision, self._cacher.revision)
        try:
            while True:
                present = {entry.name: entry for entry in cache.entries.values()}
                for name in self._served.keys() - present.keys():
                    self._remove(name)
                for entry in present.values():
                    await self._take(entry)
                self._complete.set()
                backoff.reset()
                await watcher.next()
        finally:
            cache.unwatch(watcher)

    async def _take(self, entry: Entry) -> None:
        """Serve the current state of a definition."""
        known = self._served.get(entry.name)
        if entry.notes is None:
            document = entry.document()
            metadata = document["metadata"]
            state = f"{metadata['uid']}/{metadata.get('generation')}/{metadata.get('deletionTimestamp')}"
            entry.notes = state if condition(document, ESTABLISHED) else ""
        if not entry.notes or (known is not None and known[0] == entry.notes):
            return
        made = resources_of(entry.raw, self._converter)
        await self._cacher.grow(made.stored)
        if known is not None:
            for resource in known[1].served:
                self._registry.remove(resource)
        for resource in made.served:
            self._registry.add(resource)
        self._served[entry.name] = (entry.notes, made)
        log.info("serving %s (%s)", entry.name, ", ".join(r.version for r in made.served))

    def _remove(self, name: str) -> None:
        made = self._served.pop(name)[1]
        for resource in made.served:
            self._registry.remove(resource)
        self._cacher.shrink(made.stored)
        log.info("no longer serving %s", name)
