"""Serves kybern.v1.Objects by calling the handlers."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from typing import Any, TypeVar

import grpc.aio
from typing_extensions import override

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.client.interface import Fence, PatchType
from kybern.pb.v1 import objects_pb2 as pb
from kybern.pb.v1 import objects_pb2_grpc
from kybern.rpc.errors import abort
from master.apiserver.audit import AuditLog
from master.apiserver.flowcontrol.fair_queuing import FairQueues
from master.apiserver.grpc import conversion
from master.apiserver.grpc.callers import Caller
from master.apiserver.grpc.reads import Reads, target_of
from master.apiserver.grpc.write_stream import WriteStream
from master.apiserver.handlers import ApiHandlers
from master.interface import (
    DeleteOptions,
    ListOptions,
    WriteOptions,
)

log = logging.getLogger(__name__)

RequestT = TypeVar("RequestT")
ResponseT = TypeVar("ResponseT")
Context = grpc.aio.ServicerContext[Any, Any]

SERVICE_NAME = pb.DESCRIPTOR.services_by_name["Objects"].full_name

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
        self.reads = Reads(handlers)

    @override
    async def Get(self, request: pb.GetRequest, context: Context) -> pb.Object:
        async with errors_as_status(context):
            target = await target_of(
                self._handlers, request.resource, request.namespace, request.name, request.subresource
            )
            caller = Caller(context, self._audit, self._queues)
            async with caller.serving("get", target):
                raw = await self._handlers.get(caller.user, target, resource_version=request.resource_version)
            return await conversion.encode(raw, request.encoding)

    @override
    async def List(self, request: pb.ListRequest, context: Context) -> AsyncIterator[pb.ListResponse]:
        async with errors_as_status(context):
            async for page in self.reads.list(Caller(context, self._audit, self._queues), request):
                yield page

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
        async with errors_as_status(context):
            target = await target_of(self._handlers, request.resource, request.namespace)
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
        async with errors_as_status(context):
            caller = Caller(context, self._audit, self._queues)
            async with aclosing(self.reads.watch(caller, request)) as responses:
                async for response in responses:
                    yield response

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
        target = await target_of(self._handlers, request.resource, request.namespace, request.name, request.subresource)
        body = await conversion.decode(caller.user, target, request.object)
        async with caller.serving("create", target, body.data):
            written = await self._handlers.create(caller.user, target, body, _write_options(request.options))
        return await conversion.encode(written.document, request.encoding)

    async def update(self, caller: Caller, request: pb.UpdateRequest) -> pb.Object:
        """Replace an object."""
        target = await target_of(self._handlers, request.resource, request.namespace, request.name, request.subresource)
        body = await conversion.decode(caller.user, target, request.object)
        async with caller.serving("update", target, body.data):
            written = await self._handlers.update(caller.user, target, body, _write_options(request.options))
        return await conversion.encode(written.document, request.encoding)

    async def patch(self, caller: Caller, request: pb.PatchRequest) -> pb.Object:
        """Change an object."""
        target = await target_of(self._handlers, request.resource, request.namespace, request.name, request.subresource)
        kind = _PATCH_TYPES.get(request.type)
        if kind is None:
            raise errors.bad_request(f"unknown patch type {request.type}")
        options = _write_options(request.options)
        async with caller.serving("patch", target, request.patch):
            written = await self._handlers.patch(caller.user, target, kind, request.patch, options, force=request.force)
        return await conversion.encode(written.document, request.encoding)

    async def delete(self, caller: Caller, request: pb.DeleteRequest) -> pb.DeleteResponse:
        """Delete an object."""
        target = await target_of(self._handlers, request.resource, request.namespace, request.name)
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
        async with errors_as_status(context):
            return await call(Caller(context, self._audit, self._queues), request)


@asynccontextmanager
async def errors_as_status(context: Context) -> AsyncIterator[None]:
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
