"""Serves the kinds that CustomResourceDefinitions define: follows them in the watch cache, on every API server.

A kind is served once its names are accepted (a controller does that) and its stored objects are in the cache. A request
that depends on the definitions first waits for those stored before it, so what is Established is served everywhere.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from functools import partial
from typing import Any

from kybern import reasons
from kybern.api import errors
from kybern.api.custom.resources import Converter, CustomResources, resources_of
from kybern.api.errors import StatusError
from kybern.api.kinds.apiextensions import CUSTOM_RESOURCE_DEFINITIONS, ESTABLISHED, condition
from kybern.api.reporting import READ_LOG, brief
from kybern.api.resources import Registry, Resource
from kybern.backoff import Backoff
from kybern.document import Document
from kybern.findings import Finding, Ref
from kybern.problems import problems
from master.explain.webhooks import not_converting
from master.storage.cache.cacher import FRESH_TIMEOUT, MAX_ADMISSION_LAG, Cacher
from master.storage.entry import Entry
from master.webhooks import FailingCalls

log = logging.getLogger(__name__)


class CrdHandler:
    """Keeps a registry in step with the definitions. Run it in a task."""

    def __init__(self, registry: Registry, cacher: Cacher, converter: Converter) -> None:
        self._registry = registry
        self._cacher = cacher
        self._converter = converter
        self._failing = FailingCalls()
        # The source and the resources of each definition, by name.
        self._served: dict[str, tuple[str, CustomResources]] = {}
        self._complete = asyncio.Event()
        # The definitions that have changed and are not applied yet, oldest first, with their number of changes.
        self._pending: dict[str, int] = {}
        self._changed = asyncio.Event()
        self._applied = asyncio.Condition()
        # The definitions that no resources can be made of.
        self._broken: set[str] = set()
        cacher.follow(CUSTOM_RESOURCE_DEFINITIONS, self._on_change)

    @property
    def ready(self) -> bool:
        """Whether the kinds that were defined when this server started are served."""
        return self._complete.is_set()

    async def complete(self) -> None:
        """Wait until they are."""
        await self._complete.wait()

    # --- for requests; each raises a StatusError 503 if this server is not synced

    async def resolve(self, group: str, version: str, plural: str, *, cached: bool = False) -> Resource | None:
        """The resource under a path as it is defined now; None if there is none.

        With `cached` the client has asked for a possibly old state, so a known resource is not checked.
        """
        self._check_ready()
        resource = self._registry.find(group, version, plural)
        if resource is not None and (cached or not resource.defined_by):
            return resource
        name = f"{plural}.{group}"
        await self._cacher.fresh()
        await self.applied(name)
        if name in self._unloadable():
            raise _cannot_load(name)
        return self._registry.find(group, version, plural)

    async def catch_up(self, group: str = "") -> None:
        """Wait until the definitions and APIServices stored before this call are served; fail if `group` lacks one."""
        self._check_ready()
        await self._cacher.fresh()
        await self.applied(*self._pending)
        for name in self._unloadable():
            if name.partition(".")[2] == group:
                raise _cannot_load(name)

    def _unloadable(self) -> set[str]:
        unreadable = self._cacher.of(CUSTOM_RESOURCE_DEFINITIONS).unreadable
        return self._broken | {key.rpartition(b"/")[2].decode(errors="replace") for key in unreadable}

    async def admissible(self) -> None:
        """Wait until the cache is recent enough for admission, which would skip a webhook that it lacks."""
        self._check_ready()
        if not self._cacher.fresh_within(MAX_ADMISSION_LAG):
            await self._cacher.fresh()

    async def applied(self, *names: str) -> None:
        """Wait until the cached state of these definitions is served."""
        if self._pending.keys().isdisjoint(names):
            return
        try:
            async with asyncio.timeout(FRESH_TIMEOUT), self._applied:
                await self._applied.wait_for(lambda: self._pending.keys().isdisjoint(names))
        except TimeoutError:
            raise errors.not_synced("custom resources are being loaded") from None

    def _check_ready(self) -> None:
        if not self.ready:
            raise errors.not_synced("it is starting")

    # --- following

    def _on_change(self, old: Entry | None, new: Entry | None) -> None:
        if (entry := new or old) is not None:
            self._pending[entry.name] = self._pending.get(entry.name, 0) + 1
            self._changed.set()

    async def run(self) -> None:
        """Follow the definitions until cancelled."""
        await self._cacher.synced()
        backoff = Backoff(base=0.1, cap=2.0)
        while True:
            self._changed.clear()
            failure: StatusError | None = None
            for name in list(self._pending):
                try:
                    await self._apply(name)
                except StatusError as error:
                    failure = error
            if failure is not None:
                wait = backoff.next()
                log.info("definitions of custom resources: %s; retrying in %.1f s", failure, wait)
                await asyncio.sleep(wait)
                continue
            backoff.reset()
            self._complete.set()
            await self._changed.wait()

    async def _apply(self, name: str) -> None:
        await asyncio.sleep(0)
        changes = self._pending[name]
        entry = self._cacher.of(CUSTOM_RESOURCE_DEFINITIONS).get("", name)
        self._broken.discard(name)
        about = Ref(CUSTOM_RESOURCE_DEFINITIONS.kind, name)
        problems().resolve(reasons.DEFINITION_NOT_SERVED, about)
        try:
            if entry is not None:
                await self._serve(entry)
            elif name in self._served:
                self._remove(name)
        except StatusError:
            raise
        except Exception as error:
            log.exception("cannot serve the definition %s", name)
            cause = f"The definition {name} is stored, but not served because of {brief(error)}."
            problems().report(Finding(reasons.DEFINITION_NOT_SERVED, cause, READ_LOG, about))
            self._broken.add(name)
        if self._pending[name] == changes:
            del self._pending[name]
            async with self._applied:
                self._applied.notify_all()

    async def _serve(self, entry: Entry) -> None:
        """Serve the current state of a definition."""
        if entry.notes is None:
            document = entry.document()
            metadata = document["metadata"]
            state = f"{metadata['uid']}/{metadata.get('generation')}/{metadata.get('deletionTimestamp')}"
            entry.notes = state if condition(document, ESTABLISHED) else ""
        served = self._served.get(entry.name)
        if served is not None and not served[0].startswith(entry.notes.partition("/")[0] or _uid(entry)):
            # It was deleted and created again, perhaps with another scope.
            self._remove(entry.name)
            served = None
        if not entry.notes or (served is not None and served[0] == entry.notes):
            return
        self._failing.forget(entry.name)
        defined = resources_of(entry.raw, partial(self._convert, entry.name))
        await self._cacher.grow(defined.stored)
        if served is not None:
            for resource in served[1].served:
                self._registry.remove(resource)
        for resource in defined.served:
            self._registry.add(resource)
        self._served[entry.name] = (entry.notes, defined)
        log.info("serving %s (%s)", entry.name, ", ".join(r.version for r in defined.served))

    async def _convert(
        self, name: str, conversion: Mapping[str, Any], api_version: str, documents: list[Document]
    ) -> list[Document]:
        if all(document.get("apiVersion") == api_version for document in documents):
            # The webhook is not asked, so this says nothing about it.
            return documents
        try:
            converted = await self._converter(conversion, api_version, documents)
        except StatusError as error:
            why = brief(error.message.partition(" failed: ")[2])
            self._failing.failed(name, name, not_converting(Ref(CUSTOM_RESOURCE_DEFINITIONS.kind, name), why), error)
            raise
        self._failing.passed(name, name)
        return converted

    def _remove(self, name: str) -> None:
        self._failing.forget(name)
        defined = self._served.pop(name)[1]
        for resource in defined.served:
            self._registry.remove(resource)
        self._cacher.shrink(defined.stored)
        log.info("no longer serving %s", name)


def _cannot_load(name: str) -> StatusError:
    return errors.unavailable(f"the definition {name} cannot be loaded; the log of this API server says why")


def _uid(entry: Entry) -> str:
    return str(entry.document()["metadata"]["uid"])
