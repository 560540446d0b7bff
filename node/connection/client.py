"""The agent's API client. Lists and watches share the stream; other calls use its connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, TypeVar

import grpc.aio
from typing_extensions import override

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.records.nodes.node_claims import REGISTRATION, UNREGISTERED
from kybern.api.resources import Resource
from kybern.client.grpc import GrpcClient
from kybern.client.interface import EventType, ListResult, WatchEvent
from kybern.client.masters import Master
from kybern.config.models import Cluster, Tls
from kybern.pb.v1 import nodes_pb2, objects_pb2
from kybern.rpc.errors import from_rpc
from kybern.rpc.objects import resource_message
from kybern.tasks import spawn_supervised
from kybern.timing import Timing, timing
from node.connection.failover import Failover
from node.connection.stream import MasterStream, State

T = TypeVar("T")

# Seconds for which a call waits for a master, and for which one is repeated while masters are not synced.
_CONNECT_TIMEOUT = 5.0
_NOT_SYNCED_TIMEOUT = 10.0
_DEFAULT_TIMING = timing(Cluster(), 1)
_EVENT_TYPES = {objects_pb2.WatchEventType.Value(f"WATCH_EVENT_TYPE_{kind.name}"): kind for kind in EventType}


class NodeClient(GrpcClient):
    """Connects with its first use."""

    def __init__(self, addresses: Sequence[str], tls: Tls) -> None:
        super().__init__(addresses, tls)
        self._configured, self._addresses = list(addresses), list(addresses)
        self._registration = UNREGISTERED
        # Is given a master's address and the id of a tunnel that it asks for.
        self.on_tunnel: Callable[[str, str], None] = lambda _address, _id: None
        self.failover = Failover(addresses, tls, lambda: self._registration, self._open_tunnel)
        self._running: asyncio.Task[None] | None = None

    @property
    def timing(self) -> Timing:
        """The pace that the masters have set."""
        return self.failover.timing or _DEFAULT_TIMING

    @property
    def registration(self) -> str:
        """The agent's claim on its Node, which heartbeats and writes carry."""
        return self._registration

    @registration.setter
    def registration(self, value: str) -> None:
        changed, self._registration = value != self._registration, value
        if changed and self.failover.stream is not None:
            self.failover.stream.beat()

    def _open_tunnel(self, address: str, tunnel: str) -> None:
        self.on_tunnel(address, tunnel)

    @override
    async def learn(self, addresses: Sequence[str]) -> None:
        self._addresses = list(dict.fromkeys([*self._configured, *addresses]))
        self.failover.learn(self._addresses)

    @override
    async def close(self) -> None:
        if self._running is not None:
            self._running.cancel()
            await asyncio.wait([self._running])
        await super().close()

    async def _stream(self, timeout: float | None) -> MasterStream:
        """The stream to a master. Raises StatusError."""
        if self._running is None:
            self._running = spawn_supervised(self.failover.run, name="connection to the masters")
        if not self.failover.usable:
            try:
                async with asyncio.timeout(timeout):
                    await self.failover.until(lambda: self.failover.usable)
            except TimeoutError:
                text = f"no API server can be reached ({', '.join(self._addresses)}): {self.failover.error}"
                raise errors.unavailable(text) from None
        assert self.failover.stream is not None  # noqa: S101 - `usable` says so
        return self.failover.stream

    @override
    async def list(self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "") -> ListResult:
        stream = await self._stream(_CONNECT_TIMEOUT)
        request = nodes_pb2.ReadRequest(list=_selection(resource, namespace, labels, fields))
        items: list[bytes] = []
        revision = 0
        with stream.reading(request) as parts:
            while isinstance(part := await parts.get(), nodes_pb2.ReadResponse) and part.HasField("page"):
                items += [item.json for item in part.page.items]
                revision = int(part.page.resource_version)
        if isinstance(part, StatusError):
            raise part
        return ListResult(items, revision)

    @override
    async def watch(
        self, resource: Resource, namespace: str = "", *, labels: str = "", fields: str = "", since: int
    ) -> AsyncIterator[Sequence[WatchEvent]]:
        # All waiters wake together: a node must not learn that its pods were deleted seconds before it learns that they
        # left their Services.
        stream = await self._stream(None)
        selection = _selection(resource, namespace, labels, fields)
        with stream.reading(nodes_pb2.ReadRequest(watch=selection | {"resource_version": str(since)})) as parts:
            while True:
                part = await parts.get()
                if isinstance(part, int):
                    yield [WatchEvent(EventType.BOOKMARK, b"", max(part, since))]
                elif isinstance(part, StatusError):
                    raise part
                elif part.HasField("events"):
                    yield [WatchEvent(_EVENT_TYPES[e.type], e.object.json, e.revision) for e in part.events.events]
                else:
                    raise errors.unavailable("the API server has ended the watch")

    @override
    def _metadata(self) -> tuple[tuple[str, str], ...]:
        return ((REGISTRATION, self._registration),)

    @override
    async def _call(self, call: Callable[[Master], Awaitable[T]], *, again: bool = False) -> T:
        """With `again`, a call whose connection fails is repeated once. Any is while the master is not synced."""
        deadline = asyncio.get_running_loop().time() + _NOT_SYNCED_TIMEOUT
        while True:
            stream = await self._stream(_CONNECT_TIMEOUT)
            try:
                return await self._call_on(stream, call)
            except StatusError as error:
                if error.not_synced and asyncio.get_running_loop().time() < deadline:
                    await asyncio.sleep(error.retry_after or 1)
                elif again and error.code == 503 and stream.state is State.ENDED:
                    again = False
                else:
                    raise

    async def _call_on(self, stream: MasterStream, call: Callable[[Master], Awaitable[T]]) -> T:
        def slow() -> None:
            # A master that is cut off from the others answers heartbeats, and lets the renewals of the Lease hang.
            if not stream.counted:
                self.failover.doubt(stream, True)

        timer = asyncio.get_running_loop().call_later(self.timing.heartbeat_interval / 2, slow)
        doubted = False
        try:
            with stream.master.closing_as_error():
                return await call(stream.master)
        except grpc.aio.AioRpcError as error:
            failure = from_rpc(error)
            doubted = failure.code in (503, 504)
            raise failure from error
        except asyncio.CancelledError:
            doubted = self.failover.doubted
            raise
        finally:
            timer.cancel()
            self.failover.doubt(stream, doubted)


def _selection(resource: Resource, namespace: str, labels: str, fields: str) -> Any:
    """The fields that the requests for a list and a watch share."""
    return {
        "resource": resource_message(resource),
        "namespace": namespace,
        "label_selector": labels,
        "field_selector": fields,
        "encoding": objects_pb2.ENCODING_JSON,
    }
