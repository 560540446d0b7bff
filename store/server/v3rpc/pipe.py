"""kybern.v1.StorePipe: transactions and reads in bulk.

The transactions of one message become one command in the log (several, when it is long), as the client wrote them; its
reads share one read barrier, and are answered in one message with its keep-alives. Messages are processed concurrently,
so a slow one does not block others; a client that stops reading gets backpressure.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterable, Coroutine, Sequence
from typing import Any

import grpc
from google.protobuf.message import DecodeError

from kybern.pb.etcd import kv_pb2, lease_pb2
from kybern.pb.v1 import store_pipe_pb2 as pb
from kybern.rpc.disconnects import is_client_disconnect
from store.mvcc.alarms import txn_grows
from store.mvcc.errors import EMPTY_KEY, NO_SPACE, TOO_LARGE, StoreError
from store.mvcc.outcomes import BatchOutcome, CallOutcome, PutOutcome, SwapOutcome, TxnOutcome
from store.mvcc.ranges import check_range
from store.raft.interface import RaftUnavailableError
from store.server.core import MAX_REQUEST, Context, Core, Guard, RequestError, ResponseWriter, handlers, unavailable
from store.server.lease_expiry import LeaseClock
from store.server.v3rpc.convert import txn_response
from store.server.v3rpc.range_responses import encode, find
from store.watch.events import key_value

log = logging.getLogger(__name__)

SERVICE = "kybern.v1.StorePipe"

# Limits per log command, in transactions and bytes.
_BATCH = 256
_BATCH_BYTES = 512 * 1024
# The protobuf tag of StoreCommand's `calls` field.
_COMMAND_TAG = bytes([pb.StoreCommand.CALLS_FIELD_NUMBER << 3 | 2])
# The protobuf tags of a range response and of a reply.
_RANGE_TAG = bytes([pb.PipeReply.RANGE_FIELD_NUMBER << 3 | 2])
_REPLY_TAG = bytes([pb.PipeResponse.REPLIES_FIELD_NUMBER << 3 | 2])
# Maximum concurrent messages per stream.
_MAX_IN_FLIGHT = 64


def pipe_handlers(core: Core, leases: LeaseClock, guard: Guard) -> Any:
    """The service, for adding to a server."""
    return handlers(SERVICE, {"Pipe": guard.stream(PipeService(core, leases).pipe, bytes)})


class PipeService:
    """Serves any number of pipes."""

    def __init__(self, core: Core, leases: LeaseClock) -> None:
        self._core = core
        self._leases = leases
        self._replies = _ReplyEncoder()

    async def pipe(self, requests: AsyncIterable[bytes], context: Context) -> None:
        """Serve one stream until the client closes it, answering all requests received."""
        pipe = _Pipe(self, context)
        try:
            async for raw in requests:
                request = _decode(raw)
                if request.client == 0:
                    raise RequestError(
                        StoreError("INVALID_ARGUMENT", "kybern-store: a pipe's client number must not be 0")
                    )
                await pipe.serve(self.work(raw, request))
            await pipe.finish()
        finally:
            await pipe.cancel()

    def work(self, raw: bytes, request: pb.PipeRequest) -> list[Coroutine[Any, Any, bytes]]:
        """The jobs for a message, in start order; each returns encoded replies."""
        calls = request.calls
        if calls and len(calls) <= _BATCH and len(raw) <= _BATCH_BYTES and all(map(_writes, calls)):
            # The usual case: the message itself is the command.
            return [self._write(raw, request)]
        work: list[Coroutine[Any, Any, bytes]] = []
        refused: list[pb.PipeReply] = []
        reads: list[pb.PipeCall] = []
        renewals: list[Coroutine[Any, Any, bytes]] = []
        batch: list[pb.PipeCall] = []
        size = 0
        for call in calls:
            kind = call.WhichOneof("call")
            length = call.ByteSize()
            error = _check(call, kind, length)
            if error is not None:
                refused.append(_error(call.id, error))
            elif kind == "range":
                reads.append(call)
            elif kind == "keep_alive":
                renewals.append(self._renew(call.id, call.keep_alive.ID))
            else:
                if batch and (len(batch) >= _BATCH or size + length > _BATCH_BYTES):
                    work.append(self._write_calls(request, batch))
                    batch, size = [], 0
                batch.append(call)
                size += length
        if batch:
            work.append(self._write_calls(request, batch))
        if renewals:
            work.append(_joined([*renewals, self._read(reads)]))
        elif reads:
            work.append(self._read(reads))
        if refused:
            work.append(_ready(refused))
        return work

    def header(self) -> kv_pb2.ResponseHeader:
        """The current response header."""
        return self._core.header()

    def _write_calls(self, request: pb.PipeRequest, calls: Sequence[pb.PipeCall]) -> Coroutine[Any, Any, bytes]:
        part = pb.PipeRequest(client=request.client, answered_below=request.answered_below, calls=calls)
        return self._write(part.SerializeToString(), part)

    async def _write(self, raw: bytes, request: pb.PipeRequest) -> bytes:
        """Propose a request that holds only transactions, as far as the quota admits them; `raw` is its encoding."""
        quota = self._core.quota
        if quota.fits(len(raw)):
            return await self._propose(raw, request.calls)
        full = StoreError(NO_SPACE.code, f"{NO_SPACE.message}; quota_bytes is {quota.limit}")
        admitted = pb.PipeRequest(client=request.client, answered_below=request.answered_below)
        refused: list[pb.PipeReply] = []
        try:
            for call in request.calls:
                grows = call.HasField("swap") or txn_grows(call.txn)
                if not grows or await quota.admits(call.ByteSize(), reserve=call.reserve):
                    admitted.calls.append(call)
                else:
                    refused.append(_error(call.id, full))
        except RaftUnavailableError as error:
            return _encode([_error(call.id, unavailable(error)) for call in request.calls])
        replies = await self._propose(admitted.SerializeToString(), admitted.calls) if admitted.calls else b""
        return _encode(refused) + replies

    async def _propose(self, raw: bytes, calls: Sequence[pb.PipeCall]) -> bytes:
        numbers = [call.id for call in calls]
        try:
            outcome = await self._core.propose_encoded(_COMMAND_TAG + varint(len(raw)) + raw, BatchOutcome)
        except RequestError as refused:
            return _encode([_error(number, refused.error) for number in numbers])
        except RaftUnavailableError as error:
            return _encode([_error(number, unavailable(error)) for number in numbers])
        return self._replies.encode(numbers, outcome.outcomes)

    async def _renew(self, number: int, lease: int) -> bytes:
        try:
            ttl = await self._leases.renew(lease)
        except RequestError as refused:
            return _encode([_error(number, refused.error)])
        except RaftUnavailableError as error:
            return _encode([_error(number, unavailable(error))])
        return _encode([pb.PipeReply(id=number, keep_alive=lease_pb2.LeaseKeepAliveResponse(ID=lease, TTL=ttl))])

    async def _read(self, calls: Sequence[pb.PipeCall]) -> bytes:
        if not all(call.range.serializable for call in calls):
            try:
                await self._core.raft.read_barrier()
            except RaftUnavailableError as error:
                return _encode([_error(call.id, unavailable(error)) for call in calls])
        return b"".join([await self._range(call.id, call.range) for call in calls])

    async def _range(self, number: int, request: kv_pb2.RangeRequest) -> bytes:
        """Wrap one read's encoded result in a `PipeResponse`."""
        outcome = await find(self._core, request)
        if isinstance(outcome, StoreError):
            return _encode([_error(number, outcome)])
        encoded = await encode(self._core, outcome)
        reply = pb.PipeReply(id=number).SerializeToString() + _RANGE_TAG + varint(len(encoded)) + encoded
        return _REPLY_TAG + varint(len(reply)) + reply


class _ReplyEncoder:
    """Encodes transaction outcomes, reusing one message for the common case."""

    def __init__(self) -> None:
        self._response = pb.PipeResponse()
        self._reply = self._response.replies.add()
        self._txn_header = self._reply.txn.header
        self._put_header = self._reply.txn.responses.add().response_put.header
        self._reply.txn.succeeded = True

    def encode(self, numbers: Sequence[int], outcomes: Sequence[CallOutcome]) -> bytes:
        """Encode a `PipeResponse`, grouping consecutive swaps into runs."""
        runs: list[tuple[int, list[int]]] = []
        others: list[bytes] = []
        ids: list[int] = []
        following = 0
        for number, outcome in zip(numbers, outcomes, strict=True):
            if isinstance(outcome, SwapOutcome) and outcome.succeeded:
                revision = outcome.revision
                if revision != following:
                    ids = []
                    runs.append((revision, ids))
                ids.append(number)
                following = revision + 1
            else:
                others.append(self._one(number, outcome))
        swaps = pb.PipeResponse(swaps=[pb.SwapRun(ids=ids, revision=revision) for revision, ids in runs])
        return swaps.SerializeToString() + b"".join(others)

    def _one(self, number: int, outcome: CallOutcome) -> bytes:
        """A `PipeResponse` with only this reply, for concatenation."""
        if isinstance(outcome, TxnOutcome) and outcome.succeeded and len(outcome.responses) == 1:
            put = outcome.responses[0]
            if isinstance(put, PutOutcome) and put.previous is None:
                self._reply.id = number
                self._txn_header.revision = outcome.revision
                self._put_header.revision = put.revision
                return self._response.SerializeToString()
        return _encode([_reply(number, outcome)])


class _Pipe:
    """One stream and its in-flight work."""

    def __init__(self, service: PipeService, context: Context) -> None:
        self._service = service
        self._writer = ResponseWriter(context)
        self._slots = asyncio.Semaphore(_MAX_IN_FLIGHT)
        self._tasks: set[asyncio.Task[None]] = set()

    async def serve(self, works: Sequence[Coroutine[Any, Any, bytes]]) -> None:
        """Start a message's work; waits at the concurrency limit."""
        for work in works:
            await self._slots.acquire()
            # Tasks start in creation order, so transactions are proposed in order.
            task = asyncio.create_task(self._answer(work))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def finish(self) -> None:
        """Wait until everything is answered."""
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def cancel(self) -> None:
        """Drop what is left: the client is gone, or is refused."""
        await self._writer.end(self._tasks)

    async def _answer(self, work: Coroutine[Any, Any, bytes]) -> None:
        try:
            replies = await work
            head = pb.PipeResponse(header=self._service.header()).SerializeToString()
            await self._writer.write(head + replies)
        except Exception as error:
            # A disconnected client is normal and retries elsewhere; anything else is a bug.
            if is_client_disconnect(error):
                log.debug("the client of a pipe is gone")
            else:
                log.exception("a message of a pipe was not answered")
        finally:
            self._slots.release()


async def _joined(parts: Sequence[Coroutine[Any, Any, bytes]]) -> bytes:
    """The replies of jobs that run side by side, and so share a round of ReadIndex."""
    return b"".join(await asyncio.gather(*parts))


async def _ready(replies: list[pb.PipeReply]) -> bytes:
    return _encode(replies)


def _encode(replies: Sequence[pb.PipeReply]) -> bytes:
    """Answers as a `PipeResponse`, for joining to others."""
    return pb.PipeResponse(replies=replies).SerializeToString()


def _decode(raw: bytes) -> pb.PipeRequest:
    try:
        return pb.PipeRequest.FromString(raw)
    except DecodeError as error:
        raise RequestError(
            StoreError("INVALID_ARGUMENT", f"kybern-store: not a valid pipe request: {error}")
        ) from error


def varint(number: int) -> bytes:
    """Encode a protobuf varint."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)


def _check(call: pb.PipeCall, kind: str | None, length: int) -> StoreError | None:
    if length > MAX_REQUEST:
        return TOO_LARGE
    if kind in ("txn", "swap"):
        # The machine checks it, as it must anyway.
        return None
    if kind == "keep_alive":
        return None
    return check_range(call.range) if kind == "range" else EMPTY_KEY


def _writes(call: pb.PipeCall) -> bool:
    return call.HasField("swap") or call.HasField("txn")


def _reply(number: int, outcome: CallOutcome) -> pb.PipeReply:
    match outcome:
        case StoreError():
            return _error(number, outcome)
        case SwapOutcome(revision, succeeded, current):
            shown = None if current is None else key_value(current)
            return pb.PipeReply(id=number, swap=pb.SwapReply(revision=revision, succeeded=succeeded, current=shown))
        case TxnOutcome():
            return pb.PipeReply(id=number, txn=txn_response(outcome))


def _error(number: int, error: StoreError) -> pb.PipeReply:
    code = grpc.StatusCode[error.code].value[0]
    return pb.PipeReply(id=number, error=pb.PipeError(code=code, message=error.message))
