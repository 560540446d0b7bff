"""The gRPC server of a master: kybern.v1.Objects with health and reflection."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.config.models import Tls
from kybern.pb.v1 import objects_pb2_grpc
from kybern.rpc.server import RpcServer
from master.apiserver.audit import AuditLog
from master.apiserver.grpc_door import SERVICE_NAME, ObjectsDoor
from master.apiserver.handlers import ApiHandlers

# An object of 1.4 MB may come as a Struct, which takes more bytes than its JSON.
_MOST_BYTES = 8 * 1024 * 1024


def grpc_server(
    handlers: ApiHandlers, address: str, tls: Tls, further: Sequence[str] = (), audit: AuditLog | None = None
) -> RpcServer:
    """The server, not started yet; `start` raises StartupError when it cannot listen.

    `further` are names of services that the caller adds to it.
    """
    server = RpcServer(address, tls, [SERVICE_NAME, *further], max_message=_MOST_BYTES)
    objects_pb2_grpc.add_ObjectsServicer_to_server(ObjectsDoor(handlers, audit), server.services)
    return server
