"""The client of `kybern.v1.Blobs`, for masters and nodes."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

import grpc.aio

from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.images.manifests import Blob
from kybern.pb.v1 import images_pb2 as pb
from kybern.pb.v1 import images_pb2_grpc
from kybern.rpc.agents import AgentAddress, AgentDialer
from kybern.rpc.connections import PATIENT_OPTIONS
from kybern.rpc.errors import from_rpc
from kybern.rpc.streams import send

# The code of a node whose disk is too full, and that of an agent that does not have the service.
NO_ROOM = 507
_CALL_TIMEOUT = 10.0
# Seconds for which a transfer may make no progress; the slowest transfer, in bytes per second.
STALL_TIMEOUT = 60.0
_MIN_RATE = 250_000
_OPTIONS = [
    # Room for a listing of 150,000 blobs.
    ("grpc.max_receive_message_length", 16 << 20),
    *PATIENT_OPTIONS,
]


@dataclass(frozen=True, slots=True)
class StoredBlob:
    """A blob on one node. `stamp` changes whenever it is touched."""

    blob: Blob
    idle_seconds: float
    stamp: float


class BlobClient:
    """Calls agents, each time on a new connection. Every method raises StatusError."""

    def __init__(self, dialer: AgentDialer) -> None:
        self._dialer = dialer

    async def stored(self, agent: AgentAddress, touch: Sequence[Blob] | None = None) -> list[StoredBlob]:
        """All blobs of a node, or those of `touch` that it has, which then count as in use."""
        async with self._stub(agent) as stub:
            if touch is None:
                listed = await stub.List(pb.ListBlobsRequest(), timeout=_CALL_TIMEOUT)
            else:
                request = pb.TouchBlobsRequest(digests=[blob.digest for blob in touch])
                listed = await stub.Touch(request, timeout=_CALL_TIMEOUT)
        return [StoredBlob(Blob(b.blob.digest, b.blob.size), b.idle_seconds, b.stamp) for b in listed.blobs]

    async def version(self, agent: AgentAddress) -> str:
        """A text that differs after one of the node's blobs has come or gone; empty if the node cannot say."""
        async with self._stub(agent) as stub:
            return (await stub.List(pb.ListBlobsRequest(version_only=True), timeout=_CALL_TIMEOUT)).version

    async def put(self, agent: AgentAddress, blob: Blob, chunks: AsyncIterable[bytes]) -> None:
        """Store a blob. Nothing is taken from `chunks` unless the node has room."""
        async with self._stub(agent) as stub:
            call = stub.Put()
            async with asyncio.timeout(_CALL_TIMEOUT):
                await send(call, pb.PutBlobRequest(blob=blob_message(blob)))
                await call.read()
            async for chunk in chunks:
                async with asyncio.timeout(STALL_TIMEOUT):
                    if not await send(call, pb.PutBlobRequest(data=chunk)):
                        break
            else:
                await call.done_writing()
            async with asyncio.timeout(_transfer_timeout(blob)):
                if not isinstance(await call.read(), pb.PutBlobResponse):
                    raise errors.unavailable("it has not confirmed the blob")

    async def get(self, agent: AgentAddress, blob: Blob) -> AsyncGenerator[bytes, None]:
        """The contents of a blob."""
        async with self._stub(agent) as stub:
            call = stub.Get(blob_message(blob))
            while True:
                async with asyncio.timeout(STALL_TIMEOUT):
                    piece = await call.read()
                if not isinstance(piece, pb.BlobData):
                    return
                yield piece.data

    async def copy(self, agent: AgentAddress, blob: Blob, source: AgentAddress) -> None:
        """Have a node fetch a blob from the agent at `source`."""
        async with self._stub(agent) as stub:
            request = pb.CopyBlobRequest(blob=blob_message(blob), source=source.address, source_node=source.node)
            await stub.Copy(request, timeout=_transfer_timeout(blob))

    async def delete(self, agent: AgentAddress, stored: StoredBlob) -> None:
        """Remove a blob, unless it was touched after it was listed."""
        async with self._stub(agent) as stub:
            await stub.Delete(pb.StoredBlob(blob=blob_message(stored.blob), stamp=stored.stamp), timeout=_CALL_TIMEOUT)

    @asynccontextmanager
    async def _stub(self, agent: AgentAddress) -> AsyncIterator[images_pb2_grpc.BlobsAsyncStub]:
        where = f"the agent at {agent.address}"
        try:
            connection = await self._dialer.connect(agent, _OPTIONS)
        except StatusError as error:
            raise errors.unavailable(f"{where}: {error.message}") from None
        try:
            yield images_pb2_grpc.BlobsStub(connection.channel)
        except grpc.aio.AioRpcError as error:
            failure = from_rpc(error)
            raise StatusError(failure.code, failure.reason, f"{where}: {failure.message}") from None
        except TimeoutError:
            raise errors.unavailable(f"{where}: no answer in time") from None
        finally:
            await connection.close()


def blob_message(blob: Blob) -> pb.Blob:
    """A blob on the wire."""
    return pb.Blob(digest=blob.digest, size=blob.size)


def _transfer_timeout(blob: Blob) -> float:
    return STALL_TIMEOUT + blob.size / _MIN_RATE
