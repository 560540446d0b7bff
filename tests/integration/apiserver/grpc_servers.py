"""An API server behind gRPC with real certificates, and clients of it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from kybern.client.grpc import GrpcClient
from kybern.config.models import Tls
from kybern.rpc.server import RpcServer
from master.apiserver.grpc.server import grpc_server
from tests.integration.apiserver.api import Api
from tests.integration.apiserver.certificates import Certificates, free_address


@asynccontextmanager
async def serving(api: Api, certificates: Certificates, address: str = "") -> AsyncIterator[RpcServer]:
    server = grpc_server(api.handlers, address or free_address(), certificates.issue("kube-apiserver", server=True))
    await server.start()
    try:
        yield server
    finally:
        await server.stop(0)


@asynccontextmanager
async def connected(addresses: list[str], tls: Tls) -> AsyncIterator[GrpcClient]:
    client = GrpcClient(addresses, tls)
    try:
        yield client
    finally:
        await client.close()
