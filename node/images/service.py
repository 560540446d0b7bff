"""`kybern.v1.Blobs`: masters store, copy and delete blobs here, and other nodes read them.

Streams are written, not yielded: gRPC does not close a generator whose client has left, and its file would stay open.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing, asynccontextmanager
from functools import cached_property
from typing import TYPE_CHECKING

from kybern.api import errors
from kybern.api.errors import Reason, StatusError
from kybern.clock import Clock
from kybern.config.models import NodeConfig
from kybern.config.rules import thresholds
from kybern.images.blob_client import BlobClient, StoredBlob, blob_message
from kybern.images.manifests import Blob
from kybern.pb.v1 import images_pb2 as pb
from kybern.pb.v1 import images_pb2_grpc
from kybern.pki import GROUP_MASTERS, GROUP_NODES
from kybern.rpc.agents import AgentAddress, AgentDialer
from kybern.rpc.credentials import peer_identity
from kybern.rpc.errors import abort
from kybern.rpc.registration import Context
from kybern.rpc.server import RpcServer
from kybern.rpc.tunnels import OpenTunnel

if TYPE_CHECKING:
    from node.images.blob_store import BlobStore, MakeRoom

SERVICE_NAME = "kybern.v1.Blobs"
BLOBS_FOLDER = "image-blobs"


class BlobService(images_pb2_grpc.BlobsServicer):
    """Serves the folder `BLOBS_FOLDER` of the node's `data_dir`."""

    def __init__(
        self, config: NodeConfig, clock: Clock, open_tunnel: OpenTunnel | None = None, make_room: MakeRoom | None = None
    ) -> None:
        self._make_room = make_room
        self._config = config
        self._clock = clock
        self.peers = BlobClient(AgentDialer(config.tls, open_tunnel))

    @cached_property
    def store(self) -> BlobStore:
        """The blobs. Their code is loaded at the first use."""
        from node.images.blob_store import BlobStore  # noqa: PLC0415

        eviction = thresholds.parse("eviction", self._config.eviction)
        return BlobStore(self._config.data_dir / BLOBS_FOLDER, eviction, self._clock, self._make_room)

    def serve(self, server: RpcServer) -> None:
        """Add the service to a server that has not started."""
        images_pb2_grpc.add_BlobsServicer_to_server(self, server.services)

    async def List(self, request: pb.ListBlobsRequest, context: Context) -> pb.ListBlobsResponse:  # noqa: N802
        """See images.proto."""
        async with _admitted(context, GROUP_MASTERS):
            if request.version_only:
                return pb.ListBlobsResponse(version=await self.store.version())
            return _listing(await self.store.all())

    async def Touch(self, request: pb.TouchBlobsRequest, context: Context) -> pb.ListBlobsResponse:  # noqa: N802
        """See images.proto."""
        async with _admitted(context, GROUP_MASTERS):
            return _listing(await self.store.touch(request.digests))

    async def Put(  # type: ignore[override] # noqa: N802
        self, request_iterator: AsyncIterator[pb.PutBlobRequest], context: Context
    ) -> None:
        """See images.proto."""
        async with _admitted(context, GROUP_MASTERS):
            requests = aiter(request_iterator)
            if (first := await anext(requests, None)) is None:
                raise errors.bad_request("the first message must name the blob")
            blob = Blob(first.blob.digest, first.blob.size)
            async with self.store.room_for(blob):
                await context.write(pb.PutBlobResponse())
                await self.store.write(blob, (request.data async for request in requests))
            await context.write(pb.PutBlobResponse())

    async def Get(self, request: pb.Blob, context: Context) -> None:  # type: ignore[override] # noqa: N802
        """See images.proto."""
        async with (
            _admitted(context, GROUP_MASTERS, GROUP_NODES),
            aclosing(self.store.read(Blob(request.digest, request.size))) as chunks,
        ):
            async for chunk in chunks:
                await context.write(pb.BlobData(data=chunk))

    async def Copy(self, request: pb.CopyBlobRequest, context: Context) -> pb.PutBlobResponse:  # noqa: N802
        """See images.proto."""
        blob = Blob(request.blob.digest, request.blob.size)
        async with (
            _admitted(context, GROUP_MASTERS),
            self.store.room_for(blob),
            aclosing(self.peers.get(AgentAddress(request.source_node, request.source), blob)) as chunks,
        ):
            await self.store.write(blob, chunks)
            return pb.PutBlobResponse()

    async def Delete(self, request: pb.StoredBlob, context: Context) -> pb.DeleteBlobResponse:  # noqa: N802
        """See images.proto."""
        async with _admitted(context, GROUP_MASTERS):
            await self.store.delete(request.blob.digest, request.stamp)
            return pb.DeleteBlobResponse()


def _listing(blobs: Iterable[StoredBlob]) -> pb.ListBlobsResponse:
    return pb.ListBlobsResponse(
        blobs=[pb.StoredBlob(blob=blob_message(b.blob), idle_seconds=b.idle_seconds, stamp=b.stamp) for b in blobs]
    )


@asynccontextmanager
async def _admitted(context: Context, *groups: str) -> AsyncIterator[None]:
    if set(groups).isdisjoint(peer_identity(context).groups):
        await abort(context, StatusError(403, Reason.FORBIDDEN, f"this call is for {' and '.join(groups)}"))
    try:
        yield
    except StatusError as error:
        await abort(context, error)
