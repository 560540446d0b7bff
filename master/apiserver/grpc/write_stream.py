"""The stream `Objects.Write`: many independent writes, answered in the order in which they are done."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator
from typing import Protocol

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.pb.v1 import objects_pb2 as pb
from kybern.rpc.errors import to_message
from master.apiserver.grpc.callers import Caller

log = logging.getLogger(__name__)

# The maximum number of writes per stream that run or whose answers are not sent yet; flow control holds back the rest.
_MAX_IN_FLIGHT = 256
# Answers per message, and the bytes after which none is added: clients take 4 MiB by default.
_MAX_BATCH_SIZE = 64
_MAX_BATCH_BYTES = 1 << 20
# No write starts while the answers that the client has not taken are larger than this.
MAX_UNSENT_BYTES = 8 << 20


class Writes(Protocol):
    """The four writes, as the gRPC service does them."""

    async def create(self, caller: Caller, request: pb.CreateRequest) -> pb.Object:
        """Create an object."""
        ...

    async def update(self, caller: Caller, request: pb.UpdateRequest) -> pb.Object:
        """Replace an object."""
        ...

    async def patch(self, caller: Caller, request: pb.PatchRequest) -> pb.Object:
        """Change an object."""
        ...

    async def delete(self, caller: Caller, request: pb.DeleteRequest) -> pb.DeleteResponse:
        """Delete an object."""
        ...


class WriteStream:
    """Serves one stream of one user."""

    def __init__(self, writes: Writes, caller: Caller) -> None:
        self._writes = writes
        self._caller = caller
        self._responses: asyncio.Queue[pb.WriteResponse | None] = asyncio.Queue()
        self._in_flight = self._unsent_bytes = 0
        self._sent = asyncio.Event()

    async def run(self, requests: AsyncIterator[pb.WriteRequests]) -> AsyncGenerator[pb.WriteResponses, None]:
        """The answers to all requests, in batches; ends when the client has sent its last and all are answered."""
        reader = asyncio.create_task(self._read(requests))
        try:
            open_ended = True
            while open_ended:
                batch: list[pb.WriteResponse] = []
                size = 0
                response = await self._responses.get()
                while response is not None:
                    batch.append(response)
                    size += response.ByteSize()
                    if len(batch) >= _MAX_BATCH_SIZE or size >= _MAX_BATCH_BYTES or self._responses.empty():
                        break
                    response = self._responses.get_nowait()
                open_ended = response is not None
                if batch:
                    yield pb.WriteResponses(responses=batch)
                    self._in_flight -= len(batch)
                    self._unsent_bytes -= size
                    self._sent.set()
            await reader
        finally:
            reader.cancel()
            await asyncio.gather(reader, return_exceptions=True)

    async def _read(self, requests: AsyncIterator[pb.WriteRequests]) -> None:
        try:
            async with asyncio.TaskGroup() as tasks:
                async for batch in requests:
                    for request in batch.requests:
                        while self._in_flight >= _MAX_IN_FLIGHT or self._unsent_bytes > MAX_UNSENT_BYTES:
                            self._sent.clear()
                            await self._sent.wait()
                        self._in_flight += 1
                        tasks.create_task(self._handle(request))
        finally:
            self._responses.put_nowait(None)

    async def _handle(self, request: pb.WriteRequest) -> None:
        response = pb.WriteResponse(id=request.id)
        try:
            response.object.CopyFrom(await self._write(request))
        except StatusError as error:
            response.error.CopyFrom(to_message(error))
        except Exception:
            log.exception("a write failed unexpectedly")
            response.error.CopyFrom(to_message(errors.internal("see the log of this API server")))
        self._unsent_bytes += response.ByteSize()
        self._responses.put_nowait(response)

    async def _write(self, request: pb.WriteRequest) -> pb.Object:
        match request.WhichOneof("operation"):
            case "create":
                return await self._writes.create(self._caller, request.create)
            case "update":
                return await self._writes.update(self._caller, request.update)
            case "patch":
                return await self._writes.patch(self._caller, request.patch)
            case "delete":
                return (await self._writes.delete(self._caller, request.delete)).object
            case _:
                raise errors.bad_request("the write request has no operation")
