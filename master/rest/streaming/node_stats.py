"""Serves a node's statistics and metrics under `nodes/NAME/proxy`, like a kubelet."""

from __future__ import annotations

from typing import TYPE_CHECKING

from aiohttp import web

from kybern.pb.v1 import node_agent_pb2 as pb

if TYPE_CHECKING:
    from kybern.pb.v1.node_agent_pb2_grpc import NodeAgentAsyncStub

_PAGE_TIMEOUT = 60.0


async def agent_response(stub: NodeAgentAsyncStub, path: str) -> web.Response:
    """The answer of an agent.

    Raises:
        StatusError: 404 for any other path.
    """
    kind, body = "", bytearray()
    async for piece in stub.Page(pb.PageRequest(path=path), timeout=_PAGE_TIMEOUT):
        kind = kind or piece.content_type
        body += piece.data
    return web.Response(body=bytes(body), headers={"Content-Type": kind})
