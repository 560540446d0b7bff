"""A streamed response whose headers are delayed briefly, so that an early error can still set the HTTP status.

It is chunked, or a WebSocket with a message per piece when the client asks for one (`answer_to`).
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Mapping
from enum import Enum
from typing import Any

from aiohttp import WSMsgType, web

from master.rest import upgrades
from master.rest.sockets import PIECE

# How long to wait for an error before sending the headers, which clients wait for.
_REFUSAL_SECONDS = 0.1


class MessageForm(Enum):
    """What the messages of a WebSocket hold; text is not split."""

    TEXT = "text"
    BINARY = "binary"
    BASE64 = "base64"


class LateAnswer:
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
        self._timer = asyncio.get_running_loop().call_later(_REFUSAL_SECONDS, self._start)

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
        await self.response.write(data)

    def _start(self) -> None:
        self._beginning = asyncio.ensure_future(self._open())

    async def _open(self) -> None:
        await self.response.prepare(self._request)


class LateSocket(LateAnswer):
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
                for at in range(0, len(data), PIECE):
                    await self._socket.send_bytes(data[at : at + PIECE])
            case MessageForm.BASE64:
                for at in range(0, len(data), PIECE):
                    await self._socket.send_str(base64.b64encode(data[at : at + PIECE]).decode())

    async def _open(self) -> None:
        await upgrades.prepare(self._socket, self._request)
        self._listening = asyncio.create_task(self._listen())

    async def _listen(self) -> None:
        """The client sends no data, but reading handles its pings and its close frame."""
        while (await self._socket.receive()).type in (WSMsgType.TEXT, WSMsgType.BINARY):
            pass


def answer_to(
    request: web.BaseRequest, headers: Mapping[str, str], protocols: Mapping[str, MessageForm] | None = None
) -> LateAnswer:
    """The answer that a client asks for.

    Args:
        request: The request.
        headers: The response headers, if it is not a WebSocket.
        protocols: Subprotocols of the WebSocket by name, with the form of the messages; None when they are text in all.

    Raises:
        StatusError: 403 when the client speaks none of the subprotocols.
    """
    if not upgrades.is_websocket(request):
        return LateAnswer(request, web.StreamResponse(headers=headers))
    if protocols is None:
        return LateSocket(request, upgrades.any_subprotocol(request), MessageForm.TEXT)
    protocol = upgrades.subprotocol(request, upgrades.WEBSOCKET, tuple(protocols))
    return LateSocket(request, protocol, protocols[protocol])
