"""A streamed response whose headers are delayed briefly, so that an early error can still set the HTTP status.

It is chunked, or a WebSocket with a message per piece when the client asks for one (`deferred_response_for`).
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Mapping
from enum import Enum
from typing import Any

from aiohttp import WSMsgType, web

from kybern.api.errors import StatusError
from kybern.tasks import spawn
from master.rest.http import upgrades
from master.rest.http.websocket import MAX_CHUNK_BYTES

# How long to wait for an error before sending the headers, which clients wait for.
_HEADER_DELAY = 0.1
SLICE_BYTES = 64 * 1024


class MessageForm(Enum):
    """What the messages of a WebSocket hold; text is not split."""

    TEXT = "text"
    BINARY = "binary"
    BASE64 = "base64"


async def write_in_slices(response: web.StreamResponse, data: bytes) -> None:
    """Write with backpressure: what is handed to a connection is copied, and stays until the client reads it."""
    for start in range(0, len(data), SLICE_BYTES):
        await response.write(data[start : start + SLICE_BYTES])


class DeferredResponse:
    """A chunked answer, whose headers leave with the first piece, or after a moment."""

    def __init__(self, request: web.BaseRequest, response: web.StreamResponse) -> None:
        self.response = response
        self._request = request
        self._beginning: asyncio.Task[Any] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def begun(self) -> bool:
        """Whether it is too late for another status."""
        return self._beginning is not None

    def begin_later(self) -> None:
        """Send the headers shortly, unless `cancel` is called first."""
        self.cancel()
        if self._beginning is None:
            self._timer = asyncio.get_running_loop().call_later(_HEADER_DELAY, self._start)

    def cancel(self) -> None:
        """Do not begin by itself any more."""
        if self._timer is not None:
            self._timer.cancel()

    async def begin(self) -> None:
        """Send the headers, unless they are sent already."""
        self.cancel()
        if self._beginning is None:
            self._start()
        if self._beginning is not None:
            # Awaited even when done, because that raises if the client is gone.
            await asyncio.shield(self._beginning)

    async def write(self, data: bytes) -> None:
        """Send a piece; empty ones are none."""
        if data:
            await self.begin()
            await self._send(data)

    async def _send(self, data: bytes) -> None:
        await write_in_slices(self.response, data)

    def _start(self) -> None:
        self._beginning = spawn(self._open(), name="response-headers", expected=(ConnectionError, StatusError))

    async def _open(self) -> None:
        await self.response.prepare(self._request)


class DeferredWebSocket(DeferredResponse):
    """The same on a WebSocket: each piece is a message, or several when it may be split."""

    def __init__(self, request: web.BaseRequest, protocol: str, form: MessageForm) -> None:
        self._socket = upgrades.new_websocket(protocol)
        super().__init__(request, self._socket)
        self._form = form
        self._listening: asyncio.Task[None] | None = None

    async def _send(self, data: bytes) -> None:
        match self._form:
            case MessageForm.TEXT:
                await self._socket.send_str(data.decode())
            case MessageForm.BINARY:
                for at in range(0, len(data), MAX_CHUNK_BYTES):
                    await self._socket.send_bytes(data[at : at + MAX_CHUNK_BYTES])
            case MessageForm.BASE64:
                for at in range(0, len(data), MAX_CHUNK_BYTES):
                    await self._socket.send_str(base64.b64encode(data[at : at + MAX_CHUNK_BYTES]).decode())

    async def _open(self) -> None:
        await upgrades.prepare(self._socket, self._request)
        self._listening = spawn(self._listen(), name="websocket-reader")

    async def _listen(self) -> None:
        """The client sends no data, but reading handles its pings and its close frame."""
        while (await self._socket.receive()).type in (WSMsgType.TEXT, WSMsgType.BINARY):
            pass


def deferred_response_for(
    request: web.BaseRequest, headers: Mapping[str, str], protocols: Mapping[str, MessageForm] | None = None
) -> DeferredResponse:
    """The answer that a client asks for.

    Args:
        request: The request.
        headers: The response headers, if it is not a WebSocket.
        protocols: Subprotocols of the WebSocket by name, with the form of the messages; None when they are text in all.

    Raises:
        StatusError: 403 when the client speaks none of the subprotocols.
    """
    if not upgrades.is_websocket(request):
        return DeferredResponse(request, web.StreamResponse(headers=headers))
    if protocols is None:
        return DeferredWebSocket(request, upgrades.any_subprotocol(request), MessageForm.TEXT)
    protocol = upgrades.subprotocol(request, upgrades.WEBSOCKET, tuple(protocols))
    return DeferredWebSocket(request, protocol, protocols[protocol])
