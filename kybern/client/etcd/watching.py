"""Resumable watches: a failed stream is replaced by one that starts where it stopped."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable
from typing import Any

import grpc
import grpc.aio

from kybern.backoff import Backoff
from kybern.client.etcd.endpoints import Endpoint, EndpointFailedError, Endpoints
from kybern.client.etcd.errors import REQUIRE_LEADER, details, elsewhere, to_caller
from kybern.client.etcd.messages import change
from kybern.client.store import CompactedError, StoreUnavailableError, WatchBatch
from kybern.clock import until_tick
from kybern.pb.etcd import watch_pb2
from kybern.rpc.streams import send
from kybern.tasks import spawn

# Seconds between requests for progress. The client asks, because etcd would send it only every ten minutes.
_PROGRESS_INTERVAL = 5.0
_Stream = grpc.aio.StreamStreamCall[watch_pb2.WatchRequest, watch_pb2.WatchResponse]


class Watching:
    """One watch. Iterate over `batches`; `request_progress` may be called meanwhile."""

    def __init__(
        self, endpoints: Endpoints, start: bytes, end: bytes, since: int, patience: float, now: Callable[[], float]
    ) -> None:
        self._endpoints = endpoints
        self._start = start
        self._end = end
        self._since = since
        self._idle_timeout = patience
        self._now = now
        self._asked = asyncio.Event()

    def request_progress(self) -> None:
        """Make the watch report its progress soon."""
        self._asked.set()

    async def batches(self) -> AsyncGenerator[WatchBatch, None]:
        """Yield batches of changes forever.

        Raises:
            CompactedError: when the revision to resume from is no longer kept.
            StoreUnavailableError: when no member has served the watch for `patience` seconds.
            StoreRefusedError: when the store will not serve it.
        """
        backoff = Backoff(base=0.05, cap=1.0)
        served = self._now()
        while True:
            endpoint = self._endpoints.current
            try:
                async with contextlib.aclosing(self._stream(endpoint)) as batches:
                    async for batch in batches:
                        served = self._now()
                        backoff.reset()
                        if batch is not None:
                            self._since = max(self._since, batch.revision)
                            yield batch
            except EndpointFailedError as error:
                failure = str(error)
            except grpc.aio.AioRpcError as error:
                if not elsewhere(error.code()):
                    raise to_caller(error.code(), details(error)) from error
                failure = f"{endpoint.address}: {details(error)}"
            if self._now() - served > self._idle_timeout:
                raise StoreUnavailableError(f"the watch is not served: {failure}")
            self._endpoints.next(endpoint)
            await asyncio.sleep(backoff.next())

    async def _stream(self, endpoint: Endpoint) -> AsyncGenerator[WatchBatch | None, None]:
        """One stream's batches; None when the member has accepted the watch."""
        await endpoint.connect()
        call: _Stream = endpoint.channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=_encode,
            response_deserializer=watch_pb2.WatchResponse.FromString,
        )(metadata=REQUIRE_LEADER)
        create = watch_pb2.WatchCreateRequest(
            key=self._start,
            range_end=self._end,
            start_revision=self._since + 1,
            prev_kv=True,
        )
        asking: asyncio.Task[None] | None = None
        try:
            async with endpoint.watched() as failed:
                stopper = spawn(_cancel_when(failed, call), name="store-watch-cancel")
                try:
                    # Must be guarded: gRPC never wakes a writer whose stream was cancelled before it started.
                    await endpoint.run(send(call, watch_pb2.WatchRequest(create_request=create)))
                    asking = spawn(self._send_progress_requests(call), name="store-watch-progress")
                    async for response in call:
                        endpoint.heard()
                        yield self._batch(response, endpoint)
                except asyncio.CancelledError:
                    # Either we cancelled the call, or this task was cancelled.
                    if not failed.is_set():
                        raise
                    raise EndpointFailedError(endpoint.address, "it has stopped answering") from None
                finally:
                    stopper.cancel()
            raise EndpointFailedError(endpoint.address, "it has ended the watch")
        finally:
            if asking is not None:
                asking.cancel()
            call.cancel()

    def _batch(self, response: watch_pb2.WatchResponse, endpoint: Endpoint) -> WatchBatch | None:
        if response.compact_revision:
            raise CompactedError(response.compact_revision)
        if response.canceled:
            raise EndpointFailedError(endpoint.address, response.cancel_reason or "it has cancelled the watch")
        if response.created:
            # Events up to its revision have not been sent yet.
            return None
        if response.events:
            # The header's revision may be ahead of the events; a revision is never split.
            return WatchBatch([change(event) for event in response.events], response.events[-1].kv.mod_revision)
        return WatchBatch((), response.header.revision)

    async def _send_progress_requests(self, call: _Stream) -> None:
        request = watch_pb2.WatchRequest(progress_request=watch_pb2.WatchProgressRequest())
        # Debian 12's etcd 3.4 reports its own revision even for a watch that is still catching up. So a new watch gets
        # a whole interval for that.
        delay = _PROGRESS_INTERVAL
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay):
                    await self._asked.wait()
            self._asked.clear()
            delay = until_tick(_PROGRESS_INTERVAL)
            if not await send(call, request):
                # The stream's reader gets the same failure, with its cause.
                return


def _encode(message: watch_pb2.WatchRequest) -> bytes:
    return message.SerializeToString()


async def _cancel_when(failed: asyncio.Event, call: Any) -> None:
    await failed.wait()
    call.cancel()
