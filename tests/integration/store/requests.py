"""Single requests to a member of the store, over gRPC and HTTP."""

from __future__ import annotations

import ssl

import aiohttp
import grpc
import grpc.aio

from kybern.config.models import StoreConfig, Tls
from kybern.pb.etcd import kv_pb2


def range_call(channel: grpc.aio.Channel) -> grpc.aio.UnaryUnaryCall[kv_pb2.RangeRequest, kv_pb2.RangeResponse]:
    call: grpc.aio.UnaryUnaryMultiCallable[kv_pb2.RangeRequest, kv_pb2.RangeResponse] = channel.unary_unary(
        "/etcdserverpb.KV/Range",
        request_serializer=lambda message: message.SerializeToString(),
        response_deserializer=kv_pb2.RangeResponse.FromString,
    )
    return call(kv_pb2.RangeRequest(key=b"a"), timeout=5)


async def get(config: StoreConfig, tls: Tls | None, path: str) -> tuple[int, str]:
    context = ssl.create_default_context(cafile=str(config.tls.ca))
    if tls is not None:
        context.load_cert_chain(tls.cert, tls.key)
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"https://{config.metrics_address}{path}", ssl=context) as response,
    ):
        return response.status, await response.text()
