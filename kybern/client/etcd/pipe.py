"""The client of kybern.v1.StorePipe: batches calls, and resends them to another member when one fails.

Every call has a number under which the store remembers a transaction's outcome, so sending it again is harmless. Calls
that wait stay in one table; a connection sends what is in it, and the next connection sends it again.
"""

from __future__ import annotations

import asyncio
import secrets
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

import grpc
import grpc.aio

from kybern.backoff import Backoff
from kybern.client.etcd.endpoints import Endpoint, EndpointFailedError, Endpoints
from kybern.client.etcd.errors import REQUIRE_LEADER, code_of, details, elsewhere, to_caller
from kybern.client.store import StoreUnavailableError
from kybern.pb.etcd import kv_pb2, lease_pb2
from kybern.pb.v1 import store_pipe_pb2 as pb
from kybern.rpc.streams import send
from kybern.tasks import spawn

# Batch limits, in calls and bytes. A single call may exceed the byte limit.
_BATCH = 256
_BATCH_BYTES = 512 * 1024
# Maximum pending calls; must be below the number of outcomes the store keeps per client.
_IN_FLIGHT = 2048


class PipeUnsupportedError(Exception):
    """The store is a real etcd, which has no pipe."""


@dataclass(slots=True, eq=False)
class _Call:
    id: int
    # A PipeRequest with only this call; concatenating several gives a batch.
    encoded: bytes
    future: asyncio.Future[pb.PipeReply]
    # Why the call has no answer yet, for the timeout message.
    trouble: str = "no member of the store answers"


class PipeClient:
    """Sends calls over one pipe at a time to the current member."""

    def __init__(self, endpoints: Endpoints) -> None:
        self._endpoints = endpoints
        self._client = secrets.randbits(63) | 1
        self._next_id = 1
        self._waiting: dict[int, _Call] = {}
        self._unsent: deque[_Call] = deque()
        self._wake = asyncio.Event()
        self._slots = asyncio.Semaphore(_IN_FLIGHT)
        self._runner: asyncio.Task[None] | None = None
        self.unsupported = False

    async def txn(self, request: kv_pb2.TxnRequest, timeout: float, *, reserve: bool = False) -> kv_pb2.TxnResponse:
        """Run a transaction at most once.

        Raises:
            PipeUnsupportedError: nothing was done; use unary calls.
            StoreUnavailableError: no answer within `timeout` seconds.
            StoreRefusedError: the store rejected it.
        """
        return (await self._call(pb.PipeCall(txn=request, reserve=reserve), timeout)).txn

    async def swap(self, request: pb.Swap, timeout: float, *, reserve: bool = False) -> pb.SwapReply:
        """Compare and swap one key, exactly once; raises as `txn` does."""
        return (await self._call(pb.PipeCall(swap=request, reserve=reserve), timeout)).swap

    async def range(self, request: kv_pb2.RangeRequest, timeout: float) -> kv_pb2.RangeResponse:
        """Read keys; raises as `txn` does."""
        return (await self._call(pb.PipeCall(range=request), timeout)).range

    async def keep_alive(self, lease: int, timeout: float) -> lease_pb2.LeaseKeepAliveResponse:
        """Renew a lease, ahead of the calls that wait; raises as `txn` does."""
        message = pb.PipeCall(keep_alive=lease_pb2.LeaseKeepAliveRequest(ID=lease))
        # It takes no slot: the store keeps no outcome for it, and a flood of writes must not let a lease expire.
        return (await self._exchange(message, timeout, self._enqueue_first)).keep_alive

    async def close(self) -> None:
        """Close the pipe and fail pending calls."""
        if self._runner is not None:
            self._runner.cancel()
            await asyncio.gather(self._runner, return_exceptions=True)
        self._fail_all(StoreUnavailableError("the client is closed"))

    # --- calls

    async def _call(self, message: pb.PipeCall, timeout: float) -> pb.PipeReply:
        async with self._slots:
            return await self._exchange(message, timeout, self._enqueue)

    def _enqueue(self, call: _Call) -> None:
        self._unsent.append(call)
        self._wake.set()

    def _enqueue_first(self, call: _Call) -> None:
        self._unsent.appendleft(call)
        # One iteration later, so that all that an idle master asks at a tick goes into one message.
        asyncio.get_running_loop().call_soon(self._wake.set)

    async def _exchange(self, message: pb.PipeCall, timeout: float, enqueue: Callable[[_Call], None]) -> pb.PipeReply:
        if self.unsupported:
            raise PipeUnsupportedError
        message.id = self._next_id
        self._next_id += 1
        encoded = pb.PipeRequest(calls=(message,)).SerializeToString()
        call = _Call(message.id, encoded, asyncio.get_running_loop().create_future())
        self._waiting[call.id] = call
        enqueue(call)
        if self._runner is None or self._runner.done():
            self._runner = spawn(self._run(), name="store-pipe")
        try:
            async with asyncio.timeout(timeout):
                reply = await call.future
        except TimeoutError:
            raise StoreUnavailableError(f"no answer within {timeout:g} s: {call.trouble}") from None
        finally:
            self._waiting.pop(call.id, None)
        if reply.HasField("error"):
            raise to_caller(code_of(reply.error.code), reply.error.message)
        return reply

    def _answered(self, reply: pb.PipeReply) -> None:
        call = self._waiting.get(reply.id)
        if call is not None and not call.future.done():
            call.future.set_result(reply)

    def _fail_all(self, error: Exception) -> None:
        for call in self._waiting.values():
            if not call.future.done():
                call.future.set_exception(error)

    # --- connections

    async def _run(self) -> None:
        """Keep a pipe to the current member for as long as there are calls; move on when it fails."""
        backoff = Backoff(base=0.05, cap=0.5)
        while True:
            await self._wake.wait()
            endpoint = self._endpoints.current
            try:
                await self._connection(endpoint, backoff)
            except EndpointFailedError as error:
                self._trouble(str(error))
            except grpc.aio.AioRpcError as error:
                if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                    self.unsupported = True
                    self._fail_all(PipeUnsupportedError())
                    return
                if not elsewhere(error.code()):
                    self._fail_all(to_caller(error.code(), details(error)))
                self._trouble(f"{endpoint.address}: {details(error)}")
            self._endpoints.next(endpoint)
            # Resend all pending calls in their original order.
            self._unsent = deque(sorted(self._waiting.values(), key=lambda call: call.id))
            if self._unsent:
                self._wake.set()
            else:
                self._wake.clear()
            await asyncio.sleep(backoff.next())

    def _trouble(self, text: str) -> None:
        for call in self._waiting.values():
            call.trouble = text

    async def _connection(self, endpoint: Endpoint, backoff: Backoff) -> None:
        await endpoint.connect()
        open_pipe: grpc.aio.StreamStreamMultiCallable[bytes, pb.PipeResponse] = endpoint.channel.stream_stream(
            "/kybern.v1.StorePipe/Pipe", response_deserializer=pb.PipeResponse.FromString
        )
        stream = open_pipe(metadata=REQUIRE_LEADER)
        tasks = [
            asyncio.ensure_future(self._send(stream)),
            asyncio.ensure_future(self._receive(stream, endpoint, backoff)),
        ]
        try:
            await endpoint.run(_first(tasks))
        finally:
            for task in tasks:
                task.cancel()
            stream.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _send(self, stream: Any) -> None:
        while True:
            await self._wake.wait()
            parts: list[bytes] = []
            size = 0
            while self._unsent and len(parts) < _BATCH and size < _BATCH_BYTES:
                call = self._unsent[0]
                if call.future.done():
                    self._unsent.popleft()
                    continue
                if parts and size + len(call.encoded) > _BATCH_BYTES:
                    break
                self._unsent.popleft()
                parts.append(call.encoded)
                size += len(call.encoded)
            if not parts:
                self._wake.clear()
                continue
            # Numbers below the oldest pending call are never resent.
            head = pb.PipeRequest(client=self._client, answered_below=min(self._waiting, default=self._next_id))
            if not await send(stream, head.SerializeToString() + b"".join(parts)):
                # The stream has ended; `_receive` finds out why, and everything is resent.
                await asyncio.Event().wait()

    async def _receive(self, stream: Any, endpoint: Endpoint, backoff: Backoff) -> None:
        async for response in stream:
            endpoint.heard()
            for run in response.swaps:
                for revision, number in enumerate(run.ids, run.revision):
                    self._answered(pb.PipeReply(id=number, swap=pb.SwapReply(revision=revision, succeeded=True)))
            for reply in response.replies:
                if reply.HasField("error") and elsewhere(code_of(reply.error.code)) and reply.id in self._waiting:
                    raise EndpointFailedError("the store", reply.error.message)
                self._answered(reply)
            backoff.reset()
        code = await stream.code()
        raise (
            EndpointFailedError("the store", f"the pipe was closed ({code.name})")
            if code is grpc.StatusCode.OK
            else (grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), await stream.details()))
        )


async def _first(tasks: Sequence[asyncio.Future[None]]) -> None:
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()
