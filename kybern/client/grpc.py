"""The gRPC API client, with failover between masters.

Calls go round-robin to the connected masters. Pings detect a hung master within 2.5 s. Reads are then retried on
another master. Writes fail with a transient error, because their outcome is unknown, and the caller's retry reaches
another master. Watches also end with a transient error.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar

import grpc
import grpc.aio
import msgspec
from typing_extensions import override

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.resources import Resource
from kybern.client.interface import (
    DEFAULT_OPTIONS,
    Client,
    EventType,
    ListResult,
    PatchType,
    Propagation,
    WatchEvent,
    WriteOptions,
)
from kybern.client.masters import Master, Masters
from kybern.config.models import Tls
from kybern.pb.v1 import objects_pb2 as pb
from kybern.rpc.errors import from_rpc
from kybern.rpc.objects import json_object, resource_message

log = logging.getLogger(__name__)

T = TypeVar("T")

# Seconds for a single call.
_CALL_TIMEOUT = 15.0
_LIST_TIMEOUT = 60.0
# Longest silence of a watch; bookmarks come at least every ten seconds.
_IDLE_TIMEOUT = 20.0
# Seconds for which a call is repeated while the masters are not synced.
_NOT_SYNCED_TIMEOUT = 10.0

_PATCH_TYPES: Mapping[PatchType, pb.PatchType.ValueType] = {
    PatchType.MERGE: pb.PATCH_TYPE_MERGE,
    PatchType.JSON: pb.PATCH_TYPE_JSON,
    PatchType.STRATEGIC: pb.PATCH_TYPE_STRATEGIC,
    PatchType.APPLY: pb.PATCH_TYPE_APPLY,
}
_EVENT_TYPES: Mapping[int, EventType] = {
    pb.WATCH_EVENT_TYPE_ADDED: EventType.ADDED,
    pb.WATCH_EVENT_TYPE_MODIFIED: EventType.MODIFIED,
    pb.WATCH_EVENT_TYPE_DELETED: EventType.DELETED,
    pb.WATCH_EVENT_TYPE_BOOKMARK: EventType.BOOKMARK,
}


class GrpcClient(Client):
    """Implements `kybern.client.interface.Client` over kybern.v1.Objects."""

    def __init__(self, addresses: Sequence[str], tls: Tls) -> None:
        self._masters = Masters(addresses, tls)

    async def learn(self, addresses: Sequence[str]) -> None:
        """Also use the API servers at these addresses, replacing those discovered earlier."""
        await self._masters.learn(addresses)

    async def close(self) -> None:
        """Close the connections."""
        await self._masters.close()

    async def read_from(self, call: Callable[[grpc.aio.Channel], Awaitable[T]]) -> T:
        """Make a call that changes nothing to another service of the masters, with the same failover.

        Raises:
            StatusError: the master refuses, or none answers.
        """
        return await self._call(lambda master: call(master.channel), again=True)

    @override
    async def get(self, resource: Resource, name: str, namespace: str = "", *, subresource: str = "") -> bytes:
        request = pb.GetRequest(
            resource=resource_message(resource),
            namespace=namespace,
            name=name,
            subresource=subresource,
            encoding=pb.ENCODING_JSON,
        )
        answer: pb.Object = await self._call(lambda m: m.stub.Get(request, timeout=_CALL_TIMEOUT), again=True)
        return answer.json

    @override
    async def list(self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "") -> ListResult:
        request = pb.ListRequest(
            resource=resource_message(resource),
            namespace=namespace,
            label_selector=labels,
            field_selector=fields,
            encoding=pb.ENCODING_JSON,
        )

        async def read(master: Master) -> ListResult:
            items: list[bytes] = []
            revision = 0
            async for page in master.stub.List(request, timeout=_LIST_TIMEOUT):
                items += [o.json for o in page.items]
                revision = int(page.resource_version)
            return ListResult(items, revision)

        return await self._call(read, again=True)

    @override
    async def watch(
        self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "", since: int
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        request = pb.WatchRequest(
            resource=resource_message(resource),
            namespace=namespace,
            label_selector=labels,
            field_selector=fields,
            resource_version=str(since),
            allow_bookmarks=True,
            encoding=pb.ENCODING_JSON,
        )
        master = await self._masters.wait()
        call = master.stub.Watch(request)
        try:
            while True:
                if events := (await self._read(master, call)).events:
                    yield [_event(e) for e in events]
        finally:
            call.cancel()

    async def _read(
        self, master: Master, call: grpc.aio.UnaryStreamCall[pb.WatchRequest, pb.WatchResponse]
    ) -> pb.WatchResponse:
        """A watch's next message. Raises StatusError."""
        try:
            async with asyncio.timeout(_IDLE_TIMEOUT):
                with master.closing_as_error():
                    message = await call.read()
        except TimeoutError:
            self._masters.failed(master)
            raise errors.unavailable(f"the API server {master.address} has fallen silent") from None
        except grpc.aio.AioRpcError as error:
            raise self._failed(master, error) from error
        if not isinstance(message, pb.WatchResponse):
            raise errors.unavailable("the API server has ended the watch")
        return message

    @override
    async def create(
        self,
        resource: Resource,
        document: Mapping[str, Any],
        namespace: str = "",
        *,
        name: str = "",
        subresource: str = "",
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        request = pb.CreateRequest(
            resource=resource_message(resource),
            namespace=namespace,
            name=name,
            subresource=subresource,
            object=json_object(document),
            options=_options(options),
            encoding=pb.ENCODING_JSON,
        )
        answer: pb.Object = await self._call(
            lambda m: m.stub.Create(request, timeout=_CALL_TIMEOUT, metadata=self._metadata())
        )
        return answer.json

    @override
    async def update(
        self,
        resource: Resource,
        name: str,
        document: Mapping[str, Any],
        namespace: str = "",
        *,
        subresource: str = "",
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        request = pb.UpdateRequest(
            resource=resource_message(resource),
            namespace=namespace,
            name=name,
            subresource=subresource,
            object=json_object(document),
            options=_options(options),
            encoding=pb.ENCODING_JSON,
        )
        answer: pb.Object = await self._call(
            lambda m: m.stub.Update(request, timeout=_CALL_TIMEOUT, metadata=self._metadata())
        )
        return answer.json

    @override
    async def patch(
        self,
        resource: Resource,
        name: str,
        patch: Mapping[str, Any] | Sequence[Any],
        namespace: str = "",
        *,
        type: PatchType = PatchType.MERGE,
        subresource: str = "",
        force: bool = False,
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        request = pb.PatchRequest(
            resource=resource_message(resource),
            namespace=namespace,
            name=name,
            subresource=subresource,
            type=_PATCH_TYPES[type],
            patch=msgspec.json.encode(patch),
            force=force,
            options=_options(options),
            encoding=pb.ENCODING_JSON,
        )
        answer: pb.Object = await self._call(
            lambda m: m.stub.Patch(request, timeout=_CALL_TIMEOUT, metadata=self._metadata())
        )
        return answer.json

    @override
    async def delete(
        self,
        resource: Resource,
        name: str,
        namespace: str = "",
        *,
        uid: str = "",
        resource_version: str = "",
        grace_seconds: int | None = None,
        propagation: Propagation | None = None,
        options: WriteOptions = DEFAULT_OPTIONS,
    ) -> bytes:
        request = pb.DeleteRequest(
            resource=resource_message(resource),
            namespace=namespace,
            name=name,
            propagation_policy=propagation or "",
            preconditions=pb.Preconditions(uid=uid, resource_version=resource_version),
            options=_options(options),
            encoding=pb.ENCODING_JSON,
        )
        if grace_seconds is not None:
            request.grace_period_seconds = grace_seconds
        answer: pb.DeleteResponse = await self._call(
            lambda m: m.stub.Delete(request, timeout=_CALL_TIMEOUT, metadata=self._metadata())
        )
        return answer.object.json

    # --- internals

    def _metadata(self) -> tuple[tuple[str, str], ...]:
        """What goes with each write."""
        return ()

    async def _call(self, call: Callable[[Master], Awaitable[T]], *, again: bool = False) -> T:
        """Call a master; with `again`, try others if the failure is not caused by the request.

        A master that is not synced has not acted, so any call is repeated: on the others at once, then after a pause.
        """
        attempts = len(self._masters) + 1 if again else 1
        refusals = 0
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _NOT_SYNCED_TIMEOUT
        while True:
            master = await self._masters.pick()
            try:
                with master.closing_as_error():
                    return await call(master)
            except grpc.aio.AioRpcError as error:
                failure = self._failed(master, error)
                if failure.not_synced and loop.time() < deadline:
                    refusals += 1
                    if refusals % len(self._masters) == 0:
                        await asyncio.sleep(failure.retry_after or 1)
                    continue
                attempts -= 1
                if attempts <= 0 or failure.code != 503 or failure.not_synced:
                    try:
                        raise failure from error
                    finally:
                        # A cycle through this frame would keep the call, and a call keeps a closed channel connected.
                        del failure
                log.debug("%s could not answer (%s), asking another master", master.address, failure)

    def _failed(self, master: Master, error: grpc.aio.AioRpcError) -> StatusError:
        failure = from_rpc(error)
        if failure.transient:
            self._masters.failed(master)
        return failure


def _options(options: WriteOptions) -> pb.WriteOptions:
    message = pb.WriteOptions(dry_run=options.dry_run, field_manager=options.field_manager)
    if options.fence is not None:
        message.fence.namespace = options.fence.namespace
        message.fence.name = options.fence.name
        message.fence.revision = options.fence.revision
    return message


def _event(event: pb.WatchEvent) -> WatchEvent:
    kind = _EVENT_TYPES[event.type]
    return WatchEvent(kind, b"" if kind is EventType.BOOKMARK else event.object.json, event.revision)
