"""Implements `Handlers`: authorizes each request and dispatches it."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Any

import msgspec
from typing_extensions import override

from kybern.api import errors
from kybern.api.field_errors import required
from kybern.api.kinds.core.objects import BINDINGS, COMPONENT_STATUSES, NODES, PODS
from kybern.api.resources import Registry, Resource
from kybern.api.schema import load
from kybern.client.interface import Past, PatchType, WatchEvent
from kybern.timing import leader_lease_extension, timing
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.webhook import versioned_attributes
from master.apiserver import bodies, converted_fields
from master.apiserver.converted_fields import ConvertedFields
from master.apiserver.reads import Reader, check_watch, parse_revision
from master.apiserver.registry import component_statuses, conversion, resource_metrics
from master.apiserver.registry.arrival_times import ArrivalTimes
from master.apiserver.registry.context import ServerContext
from master.apiserver.registry.pod_location import PodLocator
from master.apiserver.registry.proxy_target import ProxyResolver
from master.apiserver.registry.resource_metrics import ResourceMetrics
from master.apiserver.writes.binding import Binder
from master.apiserver.writes.commit import Committer
from master.apiserver.writes.create import Creator
from master.apiserver.writes.delete import Deleter
from master.apiserver.writes.eviction import Evictor
from master.apiserver.writes.scale import Scaler
from master.apiserver.writes.tokens import TokenIssuer, is_for_own_account
from master.apiserver.writes.update import Updater
from master.auth.attributes import AccessRequest
from master.auth.users import APISERVER
from master.connected_nodes import ConnectedNodes
from master.heartbeats import Heartbeats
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
    UsageQuery,
    User,
    WatchOptions,
    WriteOptions,
    Written,
)
from master.storage.cache.selection import Selection, select


class ApiHandlers(Handlers):
    """The handlers of one API server."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self.cacher, self.lookup = context.cacher, context.lookup
        count = context.cacher.count
        self.heartbeats = Heartbeats(
            context.clock,
            lambda: timing(context.settings.current, count(NODES)),
            lambda: leader_lease_extension(count(NODES), count(PODS)),
        )
        self.connected_nodes = ConnectedNodes()
        committer = Committer(context)
        self._reader = Reader(context)
        self._resource_metrics = ResourceMetrics(context)
        self._creator = Creator(context, committer)
        self._updater = Updater(context, committer, self._creator)
        self._deleter = Deleter(context, committer)
        self._scaler = Scaler(committer, self._updater, context.admission)
        self._locator = PodLocator(context)
        self._proxy_resolver = ProxyResolver(context, self._locator)
        self._reviews = context.reviews
        self._arrivals = ArrivalTimes(context.clock)
        self._posts = {
            "binding": Binder(context, committer).bind,
            "token": TokenIssuer(context).issue,
            "eviction": Evictor(context, self._deleter).evict,
        }

    @property
    @override
    def registry(self) -> Registry:
        """The resources currently served."""
        return self._context.registry

    @override
    async def resolve(self, group: str, version: str, plural: str) -> Resource:
        resource = await self._context.definitions.resolve(group, version, plural)
        if resource is None:
            raise errors.no_such_path()
        return resource

    # --- reading

    @override
    async def get(self, user: User, target: Target, *, resource_version: str = "") -> bytes:
        await self._context.authorize(user, "get", target)
        if target.resource is COMPONENT_STATUSES:
            for entry in await component_statuses.statuses(self._context):
                if entry.name == target.name:
                    return entry.raw
            raise errors.not_found(target.resource.plural, "", target.name)
        if target.resource.computed:
            return await self._resource_metrics.get(target)
        document = await self._reader.get(conversion.stored(target), resource_version)
        return document if target.subresource == "scale" else await conversion.one_to_version(target.resource, document)

    @override
    async def list(self, user: User, target: Target, options: ListOptions) -> Listed:
        selection = _select(target, options.labels, options.fields)
        await self._context.authorize(user, "list", target, selection)
        if target.resource is COMPONENT_STATUSES:
            entries = await component_statuses.statuses(self._context)
            return Listed([e.raw for e in entries if selection.matches(e)], self._context.cacher.revision)
        if target.resource.computed:
            return await self._resource_metrics.list(selection)
        listed = await self._reader.list(selection, options)
        if target.resource.conversion is None:
            return listed
        items = await conversion.to_version(target.resource, listed.items)
        if late := _after_conversion(target, options.fields):
            return replace(listed, items=await late.among(items), remaining=None)
        return replace(listed, items=items)

    @override
    async def watch(
        self, user: User, target: Target, options: WatchOptions
    ) -> AsyncGenerator[Sequence[WatchEvent], None]:
        """An empty first batch signals that the watch has started."""
        selection = _select(target, options.labels, options.fields)
        await self._context.authorize(user, "watch", target, selection)
        check_watch(options)
        late = _after_conversion(target, options.fields)
        async with aclosing(self._reader.watch(selection, options)) as events:
            async for batch in events:
                converted = await conversion.events_to_version(self._latest(target.resource), batch)
                if late is None:
                    yield converted
                elif not batch:
                    # A watch that resumes gets no initial events, and its client has what was selected then.
                    if (since := parse_revision(options.resource_version)) and not options.send_initial_events:
                        await late.read(self._reader, selection, since)
                    yield batch
                elif shown := await late.follow(converted):
                    yield shown

    def _latest(self, resource: Resource) -> Resource:
        """A resource as it is defined now: a custom kind may get another storage version while it is watched."""
        if resource.unconverted:
            return resource
        return self.registry.find(resource.group, resource.version, resource.plural) or resource

    @override
    async def locate(
        self, user: User, target: Target, container: str, *, verb: str, asked: Mapping[str, Any] | None = None
    ) -> PodLocation:
        await self._context.authorize(user, verb, target)
        location = await self._locator.locate(target, container)
        if asked is not None:
            await self._connect(user, target, asked)
        return location

    @override
    async def reach(self, user: User, target: Target, *, verb: str) -> Backend:
        await self._context.authorize(user, verb, target)
        # The server's own connections, such as webhook calls, skip admission.
        if user is not APISERVER:
            await self._connect(user, target, {"kind": f"{target.resource.kind}ProxyOptions"})
        return await self._proxy_resolver.reach(target, own=user is APISERVER)

    async def _connect(self, user: User, target: Target, options: Mapping[str, Any]) -> None:
        document = {"apiVersion": "v1", **options}
        request = AdmissionRequest(
            user,
            Operation.CONNECT,
            target.resource,
            target.namespace,
            target.name,
            target.subresource,
            document=document,
        )
        await self._context.admission.consult(request)

    @override
    async def permit(self, user: User, verb: str, target: Target) -> None:
        namespace = target.request_namespace(verb)
        access = AccessRequest(user, verb, target.resource, namespace, target.name, target.subresource)
        await self._context.authorizer.check(access)

    @override
    async def usage(self, user: User, question: UsageQuery) -> bytes:
        await self._context.authorize(user, "list", resource_metrics.usage_target(question))
        return self._resource_metrics.usage(question)

    @override
    async def history(self, user: User, target: Target, labels: str = "") -> Sequence[Past]:
        selection = _select(target, labels, "")
        await self._context.authorize(user, "watch", target, selection)
        await self._context.cacher.fresh()
        return self._arrivals.with_arrival_times(self._context.cacher.of(selection.resource).history(selection))

    @override
    async def visit(self, user: User, verb: str, path: str) -> None:
        await self._context.authorizer.check(AccessRequest(user, verb, path=path))

    # --- writing

    @override
    async def create(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        arrived_at = self._arrivals.now()
        # The right to such a token depends on the request's body, so the issuer authorizes it.
        if not is_for_own_account(user, target):
            await self._context.authorize(user, "create", target)
        bodies.check_options(options)
        review_handler = None if target.subresource else self._reviews.of(target.resource)
        if review_handler is not None or target.resource is BINDINGS or target.subresource:
            body = await bodies.small(user, target, body)
        if review_handler is not None:
            return await self._reviews.create(review_handler, user, target, body, options)
        if target.resource is BINDINGS:
            return await self._bind(user, target, body, options)
        if not target.subresource:
            written = await self._creator.create(user, target, body, options)
            self._arrivals.record(target, written.document, arrived_at)
            return await self._to_requested_version(target, written)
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
        request = AdmissionRequest(
            user, Operation.CREATE, target.resource, target.namespace, target.name, target.subresource,
            document=document, dry_run=options.dry_run, warnings=options.warnings, options=options,
        )  # fmt: skip
        posted = Resource(*request.kind(target.resource), target.subresource)
        bodies.conform(posted, versioned_attributes.schema_of(request), document, options, partial=True)
        metadata = {"name": target.name, "namespace": target.namespace, **(document.get("metadata") or {})}
        document.update(apiVersion=posted.api_version, kind=posted.kind, metadata=metadata)
        await self._context.admission.consult(request)
        return Body(msgspec.json.encode(document)) if request.changed else body

    @override
    async def update(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        arrived_at = self._arrivals.now()
        await self._context.authorize(user, "update", target)
        bodies.check_options(options)
        if target.subresource == "scale":
            body = await bodies.small(user, target, body)
            scaled = await self._scaler.update(user, conversion.working(target), body, options)
            self._arrivals.record(target, scaled.document, arrived_at)
            return scaled
        written = await self._updater.update(user, target, body, options)
        self._arrivals.record(target, written.document, arrived_at)
        return await self._to_requested_version(target, written)

    @override
    async def patch(
        self, user: User, target: Target, kind: PatchType, patch: bytes, options: WriteOptions, *, force: bool = False
    ) -> Written:
        arrived_at = self._arrivals.now()
        await self._context.authorize(user, "patch", target)
        bodies.check_options(options)
        if target.subresource == "scale":
            patch = (await bodies.small(user, target, Body(patch, "application/yaml"))).data
            scaled = await self._scaler.patch(user, conversion.working(target), kind, patch, options)
            self._arrivals.record(target, scaled.document, arrived_at)
            return scaled
        written = await self._updater.patch(user, target, kind, patch, options, force=force)
        self._arrivals.record(target, written.document, arrived_at)
        return await self._to_requested_version(target, written)

    @override
    async def delete(self, user: User, target: Target, options: DeleteOptions) -> Deleted:
        await self._context.authorize(user, "delete", target)
        bodies.check_options(options.write)
        deleted = await self._deleter.delete(user, conversion.stored(target), options)
        return replace(deleted, document=await conversion.one_to_version(target.resource, deleted.document))

    @override
    async def delete_collection(
        self, user: User, target: Target, selection: ListOptions, options: DeleteOptions
    ) -> Sequence[Deleted]:
        chosen = _select(target, selection.labels, selection.fields)
        await self._context.authorize(user, "deletecollection", target, chosen)
        bodies.check_options(options.write)
        await self._context.cacher.fresh()
        if late := _after_conversion(target, selection.fields):
            await late.read(self._reader, chosen, self._context.cacher.revision)
        only = late.selected if late else None
        gone = await self._deleter.delete_all(user, conversion.stored(target), chosen, options, only)
        if target.resource.conversion is None:
            return gone
        documents = await conversion.to_version(target.resource, [d.document for d in gone])
        return [replace(d, document=raw) for d, raw in zip(gone, documents, strict=True)]

    async def _to_requested_version(self, target: Target, written: Written) -> Written:
        if target.resource.conversion is None:
            return written
        return replace(written, document=await conversion.one_to_version(target.resource, written.document))


def _select(target: Target, labels: str, fields: str) -> Selection:
    """The selection of stored objects for a request."""
    if fields and target.resource.defined_by:
        # Each version of a custom kind has its own selectable fields.
        select(target.resource, target.namespace, "", fields)
    if converted_fields.needed(target.resource, fields):
        fields = ""
    fields = target.resource.definition.stored_fields(_fields(target, fields))
    return select(conversion.stored(target).resource, target.namespace, labels, fields)


def _after_conversion(target: Target, fields: str) -> ConvertedFields | None:
    """The field selector that `_select` has left out, because stored objects lack its fields."""
    return ConvertedFields(target.resource, fields) if converted_fields.needed(target.resource, fields) else None


def _fields(target: Target, fields: str) -> str:
    """The field selector of a request; one for a single object selects it by its name."""
    if not target.name:
        return fields
    return f"{fields},metadata.name={target.name}" if fields else f"metadata.name={target.name}"
