"""The gRPC server of a master: kybern.v1.Objects, Nodes and Heartbeats, with health and reflection."""

from __future__ import annotations

from collections.abc import Sequence

from kybern.config.models import Tls
from kybern.pb.v1 import heartbeats_pb2_grpc, nodes_pb2_grpc, objects_pb2_grpc
from kybern.rpc.credentials import FIXED_WINDOW_OPTIONS
from kybern.rpc.registration import Admit
from kybern.rpc.server import RpcServer
from master.apiserver.audit import AuditLog
from master.apiserver.flowcontrol.fair_queuing import FairQueues
from master.apiserver.grpc import heartbeats, nodes
from master.apiserver.grpc.service import SERVICE_NAME, ObjectsServicer
from master.apiserver.handlers import ApiHandlers

# An object of 1.4 MB may come as a Struct, which takes more bytes than its JSON.
_MAX_MESSAGE_BYTES = 8 * 1024 * 1024
# Clients do the pinging. The server's own pings only free the watches of those that are gone.
# They are patient, because a master that drops connections for being slow itself gets them all back as handshakes.
_OPTIONS = [
    ("grpc.keepalive_time_ms", 45_000),
    ("grpc.http2.ping_timeout_ms", 15_000),
    *FIXED_WINDOW_OPTIONS,
]


def grpc_server(
    handlers: ApiHandlers,
    address: str,
    tls: Tls,
    further: Sequence[str] = (),
    audit: AuditLog | None = None,
    queues: FairQueues | None = None,
    guard: Admit | None = None,
) -> RpcServer:
    """The server, not started yet; `start` raises StartupError when it cannot listen.

    `further` are names of services that the caller adds to it. `queues` are shared with the REST API. `guard`
    checks every call.
    """
    services = [SERVICE_NAME, nodes.SERVICE_NAME, heartbeats.SERVICE_NAME, *further]
    server = RpcServer(
        address, tls, services, max_message=_MAX_MESSAGE_BYTES, options=_OPTIONS, admit=guard, guard=guard
    )
    queues = queues or FairQueues()
    objects = ObjectsServicer(handlers, audit, queues)
    objects_pb2_grpc.add_ObjectsServicer_to_server(objects, server.services)
    streams = nodes.NodesServicer(handlers, objects.reads, audit, queues)
    nodes_pb2_grpc.add_NodesServicer_to_server(streams, server.services)
    relay = heartbeats.HeartbeatRelayServicer(handlers.heartbeats)
    heartbeats_pb2_grpc.add_HeartbeatRelayServicer_to_server(relay, server.services)
    return server
