"""Implements `Handlers`: authorizes each request and dispatches it."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any

import msgspec
from typing_extensions import override

from kybern.api import errors
from kybern.api.kinds.core import BINDINGS, COMPONENT_STATUSES, PODS
from kybern.api.resources import Registry, Resource
from kybern.api.schema import load
from kybern.api.validation.field import required
from kybern.client.interface import Past, PatchType, WatchEvent
from master.admission import views
from master.admission.request import Admission, Verb
from master.apiserver import components, metering, versions
from master.apiserver.arrivals import Arrivals
from master.apiserver.locating import Locator
from master.apiserver.machinery import Machinery
from master.apiserver.metering import Metering
from master.apiserver.reaching import Reacher
from master.apiserver.reading import Reader, check_watch
from master.apiserver.writes import bodies
from master.apiserver.writes.binding import Binder
from master.apiserver.writes.committing import Committer
from master.apiserver.writes.creating import Creator
from master.apiserver.writes.deleting import Deleter
from master.apiserver.writes.eviction import Evictor
from master.apiserver.writes.scale import Scaler
from master.apiserver.writes.tokens import TokenIssuer
from master.apiserver.writes.updating import Updater
from master.auth.request import Access
from master.auth.users import APISERVER
from master.interface import (
    Backend,
    Body,
    Deleted,
    DeleteOptions,
    Handlers,
    Listed,
    ListOptions,
    PodLocation,
    Target,
    UsageQuestion,
    User,
    WatchOptions,
    WriteOptions,
    Written,
)
from master.storage.cache.selection import Selection, select


class ApiHandlers(Handlers):
    """The handlers of one API server."""

    def __init__(self, machinery: Machinery) -> None:
        self._machinery = machinery
        committer = Committer(machinery)
        self._reader = Reader(machinery)
        self._metering = Metering(machinery)
        self._creator = Creator(machinery, committer)
        self._updater = Updater(machinery, committer, self._creator)
        self._deleter = Deleter(machinery, committer)
        self._scaler = Scaler(committer, self._updater, machinery.admission)
        self._locator = Locator(machinery)
        self._reacher = Reacher(machinery, self._locator)
        self._answers = machinery.answers
        self._arrivals = Arrivals(machinery.clock)
        self._posts = {
            "binding": Binder(machinery, committer).bind,
            "token": TokenIssuer(machinery).issue,
            "eviction": Evictor(machinery, self._deleter).evict,
        }

    @property
    @override
    def registry(self) -> Registry:
        """The resources currently served."""
        return self._machinery.registry

    # --- reading

    @override
    async def get(self, user: User, target: Target, *, resource_version: str = "") -> bytes:
        await self._machinery.authorize(user, "get", target)
        if target.resource is COMPONENT_STATUSES:
            for entry in await components.statuses(self._machinery):
                if entry.name == target.name:
                    return entry.raw
            raise errors.not_found(target.resource.plural, "", target.name)
        if target.resource.computed:
            return await self._metering.get(target)
        found = await self._reader.get(versions.stored(target), resource_version)
        return found if target.subresource == "scale" else await versions.shown_one(target.resource, found)

    @override
    async def list(self, user: User, target: Target, options: ListOptions) -> Listed:
        selection = _select(target, options.labels, options.fields)
        await self._machinery.authorize(user, "list", target, selection)
        if target.resource is COMPONENT_STATUSES:
            found = await components.statuses(self._machinery)
            return Listed([e.raw for e in found if selection.matches(e)], self._machinery.cacher.revision)
        if target.resource.computed:
            return await self._metering.list(selection)
        listed = await self._reader.list(selection, options)
        if target.resource.conversion is None:
            return listed
        return replace(listed, items=await versions.shown(target.resource, listed.items))

    @override
    async def watch(
        self, user: User, target: Target, options: WatchOptions
    ) -> AsyncGenerator[Sequence[WatchEvent], None]:
        """An empty first batch signals that the watch has started."""
        selection = _select(target, options.labels, options.fields)
        await self._machinery.authorize(user, "watch", target, selection)
        check_watch(options)
        async with aclosing(self._reader.watch(selection, options)) as events:
            async for batch in events:
                yield await versions.shown_events(self._latest(target.resource), batch)

    def _latest(self, resource: Resource) -> Resource:
        """A resource as it is defined now: a custom kind may get another storage version while it is watched."""
        return self.registry.find(resource.group, resource.version, resource.plural) or resource

    @override
    async def locate(
        self, user: User, target: Target, container: str, *, verb: str, asked: Mapping[str, Any] | None = None
    ) -> PodLocation:
        await self._machinery.authorize(user, verb, target)
        location = await self._locator.locate(target, container)
        if asked is not None:
            await self._connect(user, target, asked)
        return location

    @override
    async def reach(self, user: User, target: Target, *, verb: str) -> Backend:
        await self._machinery.authorize(user, verb, target)
        # The server's own connections, such as webhook calls, skip admission.
        if user is not APISERVER:
            await self._connect(user, target, {"kind": f"{target.resource.kind}ProxyOptions"})
        return await self._reacher.reach(target)

    async def _connect(self, user: User, target: Target, asked: Mapping[str, Any]) -> None:
        document = {"apiVersion": "v1", **asked}
        request = Admission(
            user, Verb.CONNECT, target.resource, target.namespace, target.name, target.subresource, document=document
        )
        await self._machinery.admission.consult(request)

    @override
    async def permit(self, user: User, verb: str, target: Target) -> None:
        access = Access(user, verb, target.resource, target.namespace, target.name, target.subresource)
        await self._machinery.authorizer.check(access)

    @override
    async def usage(self, user: User, question: UsageQuestion) -> bytes:
        await self._machinery.authorize(user, "list", metering.about(question))
        return self._metering.usage(question)

    @override
    async def history(self, user: User, target: Target, labels: str = "") -> Sequence[Past]:
        selection = _select(target, labels, "")
        await self._machinery.authorize(user, "watch", target, selection)
        await self._machinery.cacher.fresh()
        return self._arrivals.told(self._machinery.cacher.of(selection.resource).history(selection))

    @override
    async def visit(self, user: User, verb: str, path: str) -> None:
        await self._machinery.authorizer.check(Access(user, verb, path=path))

    # --- writing

    @override
    async def create(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        asked = self._arrivals.now()
        await self._machinery.authorize(user, "create", target)
        bodies.check_options(options)
        answer = None if target.subresource else self._answers.of(target.resource)
        if answer is not None:
            return await self._answers.create(answer, user, target, body, options)
        if target.resource is BINDINGS:
            return await self._bind(user, target, body, options)
        if not target.subresource:
            written = await self._creator.create(user, target, body, options)
            self._arrivals.note(target, written.document, asked)
            return await self._shown(target, written)
        return await self._post(user, target, body, options)

    async def _bind(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        """Handle a top-level Binding, which names its pod and is echoed in the response."""
        binding, _ = bodies.read(body)
        bodies.conform(BINDINGS, load(BINDINGS), binding, options)
        name = (binding.get("metadata") or {}).get("name")
        if not name:
            raise errors.invalid(BINDINGS.kind, "", "", [required("metadata.name")])
        bound = await self._post(user, Target(PODS, target.namespace, name, "binding"), body, options)
        return replace(bound, document=msgspec.json.encode({**binding, "apiVersion": "v1", "kind": BINDINGS.kind}))

    async def _post(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        post = self._posts.get(target.subresource)
        if post is None:
            raise errors.method_not_allowed(
                "create", f"{target.resource.plural}/{target.subresource}", target.resource.group
            )
        posted = await post(user, target, await self._admitted(user, target, body, options), options)
        return replace(posted, warnings=(*posted.warnings, *options.warnings))

    async def _admitted(self, user: User, target: Target, body: Body, options: WriteOptions) -> Body:
        """Run a Binding, Eviction or TokenRequest through webhooks and policies."""
        document, _ = bodies.read(body)
        request = Admission(
            user, Verb.CREATE, target.resource, target.namespace, target.name, target.subresource, document=document,
            dry_run=options.dry_run, warnings=options.warnings,
        )  # fmt: skip
        posted = Resource(*request.kind(target.resource), target.subresource)
        bodies.conform(posted, views.schema_of(request), document, options, partial=True)
        metadata = {"name": target.name, "namespace": target.namespace, **(document.get("metadata") or {})}
        document.update(apiVersion=posted.api_version, kind=posted.kind, metadata=metadata)
        await self._machinery.admission.consult(request)
        return Body(msgspec.json.encode(document)) if request.changed else body

    @override
    async def update(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        asked = self._arrivals.now()
        await self._machinery.authorize(user, "update", target)
        bodies.check_options(options)
        if target.subresource == "scale":
            scaled = await self._scaler.update(user, versions.working(target), body, options)
            self._arrivals.note(target, scaled.document, asked)
            return scaled
        written = await self._updater.update(user, target, body, options)
        self._arrivals.note(target, written.document, asked)
        return await self._shown(target, written)

    @override
    async def patch(
        self, user: User, target: Target, kind: PatchType, patch: bytes, options: WriteOptions, *, force: bool = False
    ) -> Written:
        asked = self._arrivals.now()
        await self._machinery.authorize(user, "patch", target)
        bodies.check_options(options)
        if target.subresource == "scale":
            scaled = await self._scaler.patch(user, versions.working(target), kind, patch, options)
            self._arrivals.note(target, scaled.document, asked)
            return scaled
        written = await self._updater.patch(user, target, kind, patch, options, force=force)
        self._arrivals.note(target, written.document, asked)
        return await self._shown(target, written)

    @override
    async def delete(self, user: User, target: Target, options: DeleteOptions) -> Deleted:
        await self._machinery.authorize(user, "delete", target)
        bodies.check_options(options.write)
        deleted = await self._deleter.delete(user, versions.stored(target), options)
        return replace(deleted, document=await versions.shown_one(target.resource, deleted.document))

    @override
    async def delete_collection(
        self, user: User, target: Target, selection: ListOptions, options: DeleteOptions
    ) -> Sequence[Deleted]:
        chosen = _select(target, selection.labels, selection.fields)
        await self._machinery.authorize(user, "deletecollection", target, chosen)
        bodies.check_options(options.write)
        await self._machinery.cacher.fresh()
        gone = await self._deleter.delete_all(user, versions.stored(target), chosen, options)
        documents = await versions.shown(target.resource, [d.document for d in gone])
        return [replace(d, document=raw) for d, raw in zip(gone, documents, strict=True)]

    async def _shown(self, target: Target, written: Written) -> Written:
        if target.resource.conversion is None:
            return written
        return replace(written, document=await versions.shown_one(target.resource, written.document))


def _select(target: Target, labels: str, fields: str) -> Selection:
    """The selection of stored objects for a request."""
    fields = target.resource.definition.stored_fields(_fields(target, fields))
    return select(versions.stored(target).resource, target.namespace, labels, fields)


def _fields(target: Target, fields: str) -> str:
    """The field selector of a request; one for a single object selects it by its name."""
    if not target.name:
        return fields
    return f"{fields},metadata.name={target.name}" if fields else f"metadata.name={target.name}"
