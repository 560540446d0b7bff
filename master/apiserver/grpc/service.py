"""Serves kybern.v1.Objects by calling the handlers."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import Any, TypeVar

import grpc.aio
from typing_extensions import override

from kybern.api import errors, offload, resources
from kybern.api.errors import StatusError
from kybern.client.coalescing import LARGE_CLUSTER_SIZE
from kybern.client.interface import EventType, Fence, PatchType, WatchEvent
from kybern.pb.v1 import objects_pb2 as pb
from kybern.pb.v1 import objects_pb2_grpc
from kybern.pki import GROUP_NODES
from kybern.rpc.errors import abort
from master.apiserver import peer_pods
from master.apiserver.audit import AuditLog
from master.apiserver.flowcontrol.fair_queuing import FairQueues
from master.apiserver.grpc import conversion
from master.apiserver.grpc.callers import Caller
from master.apiserver.grpc.watch_responses import SharedEvents, watch_response
from master.apiserver.grpc.write_stream import WriteStream
from master.apiserver.handlers import ApiHandlers
from master.auth.users import APISERVER, node_name
from master.interface import (
    DeleteOptions,
    ListOptions,
    Target,
    WatchOptions,
    WriteOptions,
)
from master.storage.cache.cacher import BOOKMARK_INTERVAL
from master.storage.cache.watcher import MAX_BATCH_BYTES

log = logging.getLogger(__name__)

T = TypeVar("T")
RequestT = TypeVar("RequestT")
ResponseT = TypeVar("ResponseT")
Context = grpc.aio.ServicerContext[Any, Any]

SERVICE_NAME = pb.DESCRIPTOR.services_by_name["Objects"].full_name

# Bytes of JSON per message. gRPC's own bound is 4 MiB; a Struct takes up to twice the bytes of its JSON.
_PAGE_BYTES = {pb.ENCODING_JSON: 2 << 20, pb.ENCODING_FIELDS: 1 << 20}
_PAGE_ITEMS = 1000
# Beyond this many watches, or in a large cluster, nodes get one bookmark in so many: all would take most of a core.
# Their watch of Nodes gets more, because it is sent no other news of its revision, and its list is the longest.
MANY_WATCHES, _RARE_BOOKMARKS, _RARE_NODE_BOOKMARKS = 500, 60, 12

# What all nodes watch then goes out in fewer and longer batches: after a short one, a watch pauses for a second per so
# many open watches. Otherwise a stream of changes would keep the master sending them one by one to every node.
_WATCHES_PER_SECOND = 10_000

_PATCH_TYPES = {
    pb.PATCH_TYPE_MERGE: PatchType.MERGE,
    pb.PATCH_TYPE_JSON: PatchType.JSON,
    pb.PATCH_TYPE_STRATEGIC: PatchType.STRATEGIC,
    pb.PATCH_TYPE_APPLY: PatchType.APPLY,
}


class ObjectsServicer(objects_pb2_grpc.ObjectsServicer):
    """Implements the service. Clients are identified by their certificates."""

    def __init__(self, handlers: ApiHandlers, audit: AuditLog | None = None, queues: FairQueues | None = None) -> None:
        self._queues = queues or FairQueues()
        self._audit = audit
        self._handlers = handlers
        self._watches = 0
        self._shared = SharedEvents()

    @override
    async def Get(self, request: pb.GetRequest, context: Context) -> pb.Object:
        async with _errors_as_status(context):
            target = await self._target(request.resource, request.namespace, request.name, request.subresource)
            caller = Caller(context, self._audit, self._queues)
            async with caller.serving("get", target):
                raw = await self._handlers.get(caller.user, target, resource_version=request.resource_version)
            return await conversion.encode(raw, request.encoding)

    @override
    async def List(self, request: pb.ListRequest, context: Context) -> AsyncIterator[pb.ListResponse]:
        async with _errors_as_status(context):
            options = ListOptions(
                labels=request.label_selector,
                fields=request.field_selector,
                resource_version=request.resource_version,
                resource_version_match=request.resource_version_match,
                limit=request.limit,
                continue_token=getattr(request, "continue"),
            )
            target = await self._target(request.resource, request.namespace)
            caller = Caller(context, self._audit, self._queues)
            async with caller.serving("list", target):
                peers = await peer_pods.is_peer_request(self._handlers, caller.user, target, options.fields)
                listed = await self._handlers.list(APISERVER if peers else caller.user, target, options)
            documents = await peer_pods.reduce_pods(listed.items) if peers else listed.items
            pages = list(_pages(documents, map(len, documents), request.encoding))
            for number, page in enumerate(pages):
                items = await conversion.encode_all(page, request.encoding)
                response = pb.ListResponse(items=items, resource_version=str(listed.revision))
                if number + 1 == len(pages):
                    setattr(response, "continue", listed.continue_token)
                    response.remaining_item_count = listed.remaining or 0
                yield response

    @override
    async def Create(self, request: pb.CreateRequest, context: Context) -> pb.Object:
        return await self._unary(context, self.create, request)

    @override
    async def Update(self, request: pb.UpdateRequest, context: Context) -> pb.Object:
        return await self._unary(context, self.update, request)

    @override
    async def Patch(self, request: pb.PatchRequest, context: Context) -> pb.Object:
        return await self._unary(context, self.patch, request)

    @override
    async def Delete(self, request: pb.DeleteRequest, context: Context) -> pb.DeleteResponse:
        return await self._unary(context, self.delete, request)

    @override
    async def DeleteCollection(
        self, request: pb.DeleteCollectionRequest, context: Context
    ) -> pb.DeleteCollectionResponse:
        async with _errors_as_status(context):
            target = await self._target(request.resource, request.namespace)
            if target.resource.namespaced and not request.namespace:
                raise errors.bad_request("a namespace is needed to delete a collection of a namespaced resource")
            selection = ListOptions(labels=request.label_selector, fields=request.field_selector)
            options = DeleteOptions(
                grace_seconds=request.grace_period_seconds if request.HasField("grace_period_seconds") else None,
                propagation=request.propagation_policy,
                write=_write_options(request.options),
            )
            caller = Caller(context, self._audit, self._queues)
            async with caller.serving("deletecollection", target):
                deleted = await self._handlers.delete_collection(caller.user, target, selection, options)
            return pb.DeleteCollectionResponse(count=len(deleted))

    @override
    async def Watch(self, request: pb.WatchRequest, context: Context) -> AsyncIterator[pb.WatchResponse]:
        """An empty first message signals that the watch has started."""
        async with _errors_as_status(context):
            target = await self._target(request.resource, request.namespace)
            caller = Caller(context, self._audit, self._queues)
            by_node = bool(node_name(caller.user))
            if by_node:
                # As tenants of their own, thousands of nodes would leave the controllers hardly a turn. As a single
                # one, they would learn of their pods only after all of them had been sent a change of a Service.
                offload.set_tenant(f"{GROUP_NODES}/{target.resource.qualified}")
            crowded = self._watches >= MANY_WATCHES or self._handlers.cacher.count(resources.NODES) > LARGE_CLUSTER_SIZE
            rare = by_node and request.allow_rare_bookmarks and crowded
            broadcast = rare and not request.field_selector
            every = _RARE_NODE_BOOKMARKS if target.resource == resources.NODES else _RARE_BOOKMARKS
            options = WatchOptions(
                labels=request.label_selector,
                fields=request.field_selector,
                resource_version=request.resource_version,
                bookmarks=request.allow_bookmarks,
                send_initial_events=request.send_initial_events,
                bookmark_every=every if rare else 1,
                # Every node watches all Nodes, so each one's periodic status would cost nodes squared.
                skip_heartbeats=by_node and target.resource == resources.NODES,
            )
            async with caller.serving("watch", target), self._counted():
                peers = await peer_pods.is_peer_request(self._handlers, caller.user, target, options.fields)
                watch = self._handlers.watch(APISERVER if peers else caller.user, target, options)
                async with aclosing(watch) as batches:
                    async for batch in batches:
                        if rare and not batch:
                            yield pb.WatchResponse(bookmark_interval_seconds=round(every * BOOKMARK_INTERVAL))
                            continue
                        events = await peer_pods.reduce_events(batch) if peers else batch
                        for page in _pages(events, _event_lengths(events), request.encoding):
                            yield await watch_response(page, request.encoding, self._shared if broadcast else None)
                        if broadcast and _is_short_batch(events):
                            await asyncio.sleep(self._watches / _WATCHES_PER_SECOND)

    @asynccontextmanager
    async def _counted(self) -> AsyncIterator[None]:
        self._watches += 1
        try:
            yield
        finally:
            self._watches -= 1

    @override
    async def Write(
        self, request_iterator: AsyncIterator[pb.WriteRequests], context: Context
    ) -> AsyncIterator[pb.WriteResponses]:
        async with aclosing(
            WriteStream(self, Caller(context, self._audit, self._queues)).run(request_iterator)
        ) as responses:
            async for response in responses:
                yield response

    # --- single writes, for calls of their own and for the stream

    async def create(self, caller: Caller, request: pb.CreateRequest) -> pb.Object:
        """Create an object, or post to a subresource."""
        target = await self._target(request.resource, request.namespace, request.name, request.subresource)
        body = await conversion.decode(caller.user, target, request.object)
        async with caller.serving("create", target, body.data):
            written = await self._handlers.create(caller.user, target, body, _write_options(request.options))
        return await conversion.encode(written.document, request.encoding)

    async def update(self, caller: Caller, request: pb.UpdateRequest) -> pb.Object:
        """Replace an object."""
        target = await self._target(request.resource, request.namespace, request.name, request.subresource)
        body = await conversion.decode(caller.user, target, request.object)
        async with caller.serving("update", target, body.data):
            written = await self._handlers.update(caller.user, target, body, _write_options(request.options))
        return await conversion.encode(written.document, request.encoding)

    async def patch(self, caller: Caller, request: pb.PatchRequest) -> pb.Object:
        """Change an object."""
        target = await self._target(request.resource, request.namespace, request.name, request.subresource)
        kind = _PATCH_TYPES.get(request.type)
        if kind is None:
            raise errors.bad_request(f"unknown patch type {request.type}")
        options = _write_options(request.options)
        async with caller.serving("patch", target, request.patch):
            written = await self._handlers.patch(caller.user, target, kind, request.patch, options, force=request.force)
        return await conversion.encode(written.document, request.encoding)

    async def delete(self, caller: Caller, request: pb.DeleteRequest) -> pb.DeleteResponse:
        """Delete an object."""
        target = await self._target(request.resource, request.namespace, request.name)
        options = DeleteOptions(
            grace_seconds=request.grace_period_seconds if request.HasField("grace_period_seconds") else None,
            propagation=request.propagation_policy,
            uid=request.preconditions.uid,
            resource_version=request.preconditions.resource_version,
            write=_write_options(request.options),
        )
        async with caller.serving("delete", target):
            deleted = await self._handlers.delete(caller.user, target, options)
        return pb.DeleteResponse(object=await conversion.encode(deleted.document, request.encoding), gone=deleted.gone)

    async def _unary(
        self, context: Context, call: Callable[[Caller, RequestT], Awaitable[ResponseT]], request: RequestT
    ) -> ResponseT:
        async with _errors_as_status(context):
            return await call(Caller(context, self._audit, self._queues), request)

    async def _target(self, named: pb.Resource, namespace: str, name: str = "", subresource: str = "") -> Target:
        resource = await self._handlers.resolve(named.group, named.version or "v1", named.resource)
        return Target(resource, namespace if resource.namespaced else "", name, subresource)


@asynccontextmanager
async def _errors_as_status(context: Context) -> AsyncIterator[None]:
    """Turns errors into the call's status."""
    try:
        yield
    except StatusError as error:
        await abort(context, error)
    except (grpc.aio.AbortError, GeneratorExit):
        raise
    except Exception:
        log.exception("a call failed unexpectedly")
        await abort(context, errors.internal("see the log of this API server"))


def _write_options(options: pb.WriteOptions) -> WriteOptions:
    fence = None
    if options.HasField("fence"):
        fence = Fence(options.fence.namespace, options.fence.name, options.fence.revision)
    return WriteOptions(options.dry_run, options.field_manager, options.field_validation, fence)


def _is_short_batch(events: Sequence[WatchEvent]) -> bool:
    """Whether it has changes, and too few for a backlog to be waiting behind them."""
    changes = bool(events) and events[0].type is not EventType.BOOKMARK
    return changes and sum(_event_lengths(events)) < MAX_BATCH_BYTES // 2


def _event_lengths(events: Sequence[WatchEvent]) -> list[int]:
    return [len(event.object) for event in events]


def _pages(items: Sequence[T], lengths: Iterable[int], encoding: pb.Encoding.ValueType) -> Iterator[Sequence[T]]:
    """Cut items of so many bytes into pages; one empty page when there is nothing."""
    limit, start, size = _PAGE_BYTES[encoding], 0, 0
    for at, length in enumerate(lengths):
        if at > start and (size + length > limit or at - start >= _PAGE_ITEMS):
            yield items[start:at]
            start, size = at, 0
        size += length
    yield items[start:]
