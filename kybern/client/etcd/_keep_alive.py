"""Keep-alives where the pipe does not take them. Streams are reused: opening one costs more than the renewal does."""

from __future__ import annotations

import grpc.aio

from kybern.client.etcd.endpoints import Endpoint, EndpointFailedError
from kybern.client.etcd.errors import REQUIRE_LEADER
from kybern.pb.etcd.lease_pb2 import LeaseKeepAliveRequest, LeaseKeepAliveResponse
from kybern.rpc.streams import send

# A master renews three leases.
_MAX_IDLE_STREAMS = 3
_OpenStream = grpc.aio.StreamStreamMultiCallable[LeaseKeepAliveRequest, LeaseKeepAliveResponse]
_Stream = grpc.aio.StreamStreamCall[LeaseKeepAliveRequest, LeaseKeepAliveResponse]


class KeepAliveStreams:
    """Each renewal has a stream to itself, so an answer is always its own."""

    def __init__(self) -> None:
        self._idle: list[tuple[Endpoint, _Stream]] = []

    async def renew(self, lease: int, endpoint: Endpoint) -> bool:
        """Renew a lease; False if it has expired.

        Raises:
            EndpointFailedError: when the member ends the stream.
            grpc.aio.AioRpcError: when it fails.
        """
        stream = self._take(endpoint)
        try:
            await send(stream, LeaseKeepAliveRequest(ID=lease))
            response = await stream.read()
        except BaseException:
            stream.cancel()
            raise
        if not isinstance(response, LeaseKeepAliveResponse):
            raise EndpointFailedError(endpoint.address, "it has ended the stream")
        endpoint.heard()
        if len(self._idle) < _MAX_IDLE_STREAMS:
            self._idle.append((endpoint, stream))
        else:
            stream.cancel()
        return response.TTL > 0

    def close(self) -> None:
        """End the idle streams."""
        while self._idle:
            self._idle.pop()[1].cancel()

    def _take(self, endpoint: Endpoint) -> _Stream:
        while self._idle:
            owner, stream = self._idle.pop()
            if owner is endpoint and not stream.done():
                return stream
            stream.cancel()
        open_stream: _OpenStream = endpoint.channel.stream_stream(
            "/etcdserverpb.Lease/LeaseKeepAlive",
            request_serializer=LeaseKeepAliveRequest.SerializeToString,
            response_deserializer=LeaseKeepAliveResponse.FromString,
        )
        return open_stream(metadata=REQUIRE_LEADER)
