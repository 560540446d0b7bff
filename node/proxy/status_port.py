"""A TCP port that answers each HTTP request with a status and a small JSON document, for load balancers' checks.

Every node has such a port open to strangers. aiohttp's server would bound neither their connections nor their time.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import NamedTuple

# Beyond this the oldest connection is closed, so that idle ones cannot keep a balancer out.
MAX_CONNECTIONS = 128
_MAX_HEAD_BYTES = 8192
_TIMEOUT = 10.0


class Answer(NamedTuple):
    """What load balancers read is the status. The rest is for people."""

    status: HTTPStatus
    body: Mapping[str, object]
    headers: Mapping[str, object] = {}


class StatusPort:
    """`answer` gets the path of a request."""

    def __init__(self, port: int, answer: Callable[[str], Answer]) -> None:
        self.port = port
        self._answer = answer
        self._server: asyncio.Server | None = None
        # The oldest comes first.
        self._connections: list[asyncio.StreamWriter] = []

    @property
    def is_open(self) -> bool:
        """Whether it listens."""
        return self._server is not None

    async def open(self) -> None:
        """Listen on all addresses. Raises OSError."""
        self._server = await asyncio.start_server(self._serve, None, self.port, limit=_MAX_HEAD_BYTES)

    def close(self) -> None:
        """Free the port, and end its connections."""
        if self._server is not None:
            self._server.close()
            self._server = None
        while self._connections:
            self._connections.pop().close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.append(writer)
        if len(self._connections) > MAX_CONNECTIONS:
            self._connections.pop(0).close()
        try:
            with contextlib.suppress(OSError, EOFError, ValueError, asyncio.LimitOverrunError):
                async with asyncio.timeout(_TIMEOUT):
                    method, target, _ = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split(" ", 2)
                if not writer.is_closing():
                    writer.write(_encoded(self._answer(target.partition("?")[0]), has_body=method != "HEAD"))
        finally:
            writer.close()
            if writer in self._connections:
                self._connections.remove(writer)


def _encoded(answer: Answer, *, has_body: bool) -> bytes:
    body = json.dumps(answer.body)
    fixed = {"Content-Type": "application/json", "X-Content-Type-Options": "nosniff", "Connection": "close"}
    headers = {**fixed, "Content-Length": len(body), **answer.headers}
    lines = [f"HTTP/1.1 {answer.status.value} {answer.status.phrase}", *(f"{k}: {v}" for k, v in headers.items())]
    return "\r\n".join([*lines, "", body if has_body else ""]).encode()
