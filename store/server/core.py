"""Shared by all of a member's services: the log, the state, response headers and error handling."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NoReturn, TypeVar, cast

import grpc
import grpc.aio
from google.protobuf.message import DecodeError, Message

from kybern.pb.etcd import kv_pb2
from kybern.pb.v1 import store_pipe_pb2
from kybern.pki import GROUP_MASTERS, Identity
from kybern.rpc.credentials import peer_identity
from store.mvcc.alarms import grows
from store.mvcc.errors import NO_LEADER, NO_SPACE, TIMED_OUT, TOO_LARGE, StoreError
from store.mvcc.outcomes import Outcome
from store.mvcc.state_machine import StoreMachine
from store.raft.interface import NoLeaderError, Raft, RaftUnavailableError
from store.server.quota import Quota
from store.server.time_slicing import ScanRunner

# The reported version: etcd 3.5's API, with certificates instead of its authentication. 3.5.13 is the first version
# that kube-apiserver trusts with progress requests. We give the same guarantee: progress is only sent when no watch on
# the stream has pending events.
API_VERSION = "3.5.13"
# etcd's limit on one request, in bytes.
MAX_REQUEST = 1536 * 1024
_MAX_COMMAND = MAX_REQUEST + 64
GROUP_STORE = "kybern:store"
_UNREADABLE = (grpc.StatusCode.INVALID_ARGUMENT, "kybern-store: the request is not a message of its type")
# As with etcd.
DEFAULT_QUOTA = 2 * 1024**3

Context = grpc.aio.ServicerContext[Any, Any]
T = TypeVar("T", bound=Outcome)
Q = TypeVar("Q", bound=Message)
S = TypeVar("S", bound=Message | bytes)


class RequestError(Exception):
    """Ends a call with an error."""

    def __init__(self, error: StoreError) -> None:
        super().__init__(error.message)
        self.error = error


@dataclass(slots=True)
class BackupMetrics:
    """Backup metrics. `succeeded` is the Unix start time of the last successful backup, or 0."""

    # Seconds between two backups; 0 if none are scheduled.
    interval: float = 0.0
    succeeded: float = 0.0
    revision: int = 0
    size: int = 0
    seconds: float = 0.0
    taken: int = 0
    failures: int = 0
    # Whether the last attempt failed.
    failing: bool = False
    # Why the last one that failed did.
    error: str = ""


class Core:
    """One member's log and state."""

    def __init__(
        self, raft: Raft, machine: StoreMachine, cluster_name: str, *, quota_bytes: int = DEFAULT_QUOTA
    ) -> None:
        self.raft = raft
        self.machine = machine
        self.cluster_id = id_from_name(cluster_name)
        self.quota = Quota(raft, machine, quota_bytes)
        self.scans = ScanRunner()
        self.backups = BackupMetrics()

    def header(self, revision: int | None = None) -> kv_pb2.ResponseHeader:
        """A response header for `revision` (default: the current one)."""
        return kv_pb2.ResponseHeader(
            cluster_id=self.cluster_id,
            member_id=self.raft.member_id,
            revision=self.machine.keys.revision if revision is None else revision,
            raft_term=self.raft.term,
        )

    async def propose(self, command: store_pipe_pb2.StoreCommand, expect: type[T]) -> T:
        """Commit a command and return its outcome.

        Raises:
            RequestError: when the command is too large or beyond the quota, or its outcome is an error.
            RaftUnavailableError: when it could not be committed, as far as this member knows.
        """
        encoded = command.SerializeToString()
        if grows(command) and len(encoded) <= _MAX_COMMAND and not await self.quota.admits(len(encoded)):
            raise RequestError(NO_SPACE)
        return await self.propose_encoded(encoded, expect)

    async def propose_encoded(self, encoded: bytes, expect: type[T]) -> T:
        """`propose` of a command's bytes, whatever the quota says."""
        if len(encoded) > _MAX_COMMAND:
            raise RequestError(TOO_LARGE)
        outcome = await self.raft.propose(encoded)
        if isinstance(outcome, StoreError):
            raise RequestError(outcome)
        return cast(T, outcome)


def id_from_name(name: str) -> int:
    """A stable, nonzero id derived from a name."""
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8], "big") | 1


def unavailable(error: RaftUnavailableError) -> StoreError:
    """The client's error when Raft is unavailable.

    As in etcd, "no leader" guarantees that the call had no effect, so clients retry it elsewhere. Merely having no
    leader now is not enough: one may have accepted the call earlier.
    """
    return NO_LEADER if isinstance(error, NoLeaderError) else TIMED_OUT


def require(error: StoreError | None) -> None:
    """Refuse a call when something is wrong with it.

    Raises:
        RequestError: when there is an error.
    """
    if error is not None:
        raise RequestError(error)


def admitted(identity: Identity) -> bool:
    """Whether a certificate is allowed: only those of members and masters are."""
    return GROUP_MASTERS in identity.groups or GROUP_STORE in identity.groups


async def admit(context: Context) -> None:
    """End a call whose certificate is neither a member's nor a master's."""
    identity = peer_identity(context)
    if not admitted(identity):
        await context.abort(
            grpc.StatusCode.PERMISSION_DENIED,
            f"kybern-store: the certificate of {identity.name!r} is neither a store member's nor a master's (O=)",
        )


class ResponseWriter:
    """Serializes writes to one client.

    A writer must not be cancelled mid-message: gRPC then fails to send the final status, and the client hangs. `end`
    prevents that.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._lock = asyncio.Lock()

    async def write(self, message: bytes) -> None:
        """Write a message after those that were begun before."""
        async with self._lock:
            await self._context.write(message)

    async def end(self, tasks: Iterable[asyncio.Future[None]]) -> None:
        """Cancel the writers between messages, and wait for them.

        If this call is itself cancelled, as on a client disconnect, they are cancelled immediately.
        """
        writers = tuple(tasks)
        try:
            async with self._lock:
                _cancel(writers)
        finally:
            _cancel(writers)
            await asyncio.gather(*writers, return_exceptions=True)


def _cancel(tasks: Iterable[asyncio.Future[None]]) -> None:
    for task in tasks:
        task.cancel()


class Guard:
    """Builds method handlers that admit only members and masters, and turn our exceptions into statuses."""

    def unary(self, behaviour: Callable[[Q, Context], Awaitable[Message | bytes]], request: type[Q]) -> Any:
        """A unary handler, whose response may already be encoded."""

        async def call(message: Q | None, context: Context) -> Message | bytes:
            await admit(context)
            if message is None:
                await context.abort(*_UNREADABLE)
            try:
                return await behaviour(message, context)
            except (RequestError, RaftUnavailableError) as error:
                await _abort(context, error)

        return grpc.unary_unary_rpc_method_handler(
            call, request_deserializer=_decoder(request), response_serializer=_encode
        )

    def answers(self, behaviour: Callable[[Q, Context], AsyncIterator[Message]], request: type[Q]) -> Any:
        """A server-streaming handler."""

        async def call(message: Q | None, context: Context) -> AsyncIterator[Message]:
            await admit(context)
            if message is None:
                await context.abort(*_UNREADABLE)
            try:
                async for answer in behaviour(message, context):
                    yield answer
            except (RequestError, RaftUnavailableError) as error:
                await _abort(context, error)

        return grpc.unary_stream_rpc_method_handler(
            call, request_deserializer=_decoder(request), response_serializer=_encode
        )

    def stream(self, behaviour: Callable[[AsyncIterable[S], Context], Awaitable[None]], request: type[S]) -> Any:
        """A bidirectional handler that reads messages or bytes and writes bytes to the context."""

        async def call(messages: AsyncIterable[S], context: Context) -> None:
            await admit(context)
            try:
                await behaviour(messages, context)
            except (RequestError, RaftUnavailableError) as error:
                await _abort(context, error)
            except DecodeError:
                await context.abort(*_UNREADABLE)

        return grpc.stream_stream_rpc_method_handler(
            call, request_deserializer=request.FromString if issubclass(request, Message) else None
        )


async def _abort(context: Context, error: RequestError | RaftUnavailableError) -> NoReturn:
    answer = error.error if isinstance(error, RequestError) else unavailable(error)
    await context.abort(grpc.StatusCode[answer.code], answer.message)


def handlers(service: str, methods: Mapping[str, Any]) -> grpc.GenericRpcHandler:
    """The methods of one service, for adding to a server."""
    return grpc.method_handlers_generic_handler(service, dict(methods))


def _decoder(kind: type[Q]) -> Callable[[bytes], Q | None]:
    """A request decoder that returns None on failure; gRPC would log an exception as a server bug."""

    def decode(data: bytes) -> Q | None:
        try:
            return kind.FromString(data)
        except DecodeError:
            return None

    return decode


def _encode(message: Message | bytes) -> bytes:
    return message if isinstance(message, bytes) else message.SerializeToString()
