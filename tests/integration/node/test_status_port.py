"""The port at which load balancers check a node, with real sockets."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack, closing
from http import HTTPStatus

from node.proxy.status_port import MAX_CONNECTIONS, Answer, StatusPort
from tests.ports import free_port


async def ask(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        writer.write(request)
        return await reader.read()


async def test_idle_and_malformed_connections_do_not_keep_a_balancer_out() -> None:
    port = StatusPort(free_port(), lambda path: Answer(HTTPStatus.OK, {"path": path}))
    await port.open()
    with closing(port), ExitStack() as idle:
        connections = [await asyncio.open_connection("127.0.0.1", port.port) for _ in range(MAX_CONNECTIONS + 1)]
        for _, writer in connections:
            idle.callback(writer.close)
        assert await connections[0][0].read() == b""
        assert await ask(port.port, b"\xff\r\n\r\n") == b""
        assert (await ask(port.port, b"GET /healthz?x HTTP/1.0\r\n\r\n")).endswith(b'\r\n\r\n{"path": "/healthz"}')
        head = await ask(port.port, b"HEAD / HTTP/1.1\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 OK\r\n")
        assert head.endswith(b"\r\n\r\n")
