"""The streams of a shell (standard input, output, error, terminal size, outcome), on whatever carries them.

On a WebSocket each message begins with a channel's number; on SPDY each is a stream of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec
from typing_extensions import override

from kybern.api.errors import StatusError
from kybern.spdy.session import Session, Stream
from kybern.tasks import spawn
from master.rest.http.websocket import ChannelSocket

STDIN = 0
STDOUT = 1
STDERR = 2
ERROR = 3
RESIZE = 4
# In v5 of the WebSocket protocol: the channel named by the next byte has ended.
_CLOSE = 255

# SPDY's streams carry a Status since the fourth version.
SPDY_PROTOCOLS = ("v5.channel.k8s.io", "v4.channel.k8s.io")
_MAX_SIZE = 0xFFFF


@dataclass(frozen=True, slots=True)
class Input:
    """Bytes for standard input."""

    data: bytes


@dataclass(frozen=True, slots=True)
class InputEnd:
    """Standard input has ended."""


@dataclass(frozen=True, slots=True)
class Resize:
    """The terminal has a new size, in characters."""

    width: int
    height: int


Message = Input | InputEnd | Resize


class Channels(Protocol):
    """What a shell needs of its client."""

    async def receive(self) -> Message | None:
        """The client's next message; None once it has disconnected."""
        ...

    async def send(self, channel: int, data: bytes) -> None:
        """Send bytes of STDOUT or STDERR.

        Raises:
            ConnectionError: when the client is gone.
        """
        ...

    async def finish(self, status: bytes) -> None:
        """Send the outcome, and end."""
        ...


class WebSocketChannels(Channels):
    """Channels on a WebSocket."""

    def __init__(self, socket: ChannelSocket) -> None:
        self._socket = socket

    @override
    async def receive(self) -> Message | None:
        while (data := await self._socket.receive()) is not None:
            parsed = parse(data)
            if parsed is not None:
                return parsed
        return None

    @override
    async def send(self, channel: int, data: bytes) -> None:
        await self._socket.send(channel, data)

    @override
    async def finish(self, status: bytes) -> None:
        text = status if self._socket.says_status else problem_of(status)
        if text:
            await self._socket.send(ERROR, text)
        await self._socket.close()


def parse(data: bytes) -> Message | None:
    """Decode a WebSocket message; None if it is not recognized."""
    if not data:
        return None
    channel, rest = data[0], data[1:]
    if channel == STDIN:
        return Input(rest) if rest else None
    if channel == RESIZE:
        return parse_size(rest)
    if channel == _CLOSE and rest[:1] == bytes((STDIN,)):
        return InputEnd()
    return None


def parse_size(data: bytes) -> Resize | None:
    """Parse a terminal size from JSON; None if it is malformed."""
    try:
        size: Any = msgspec.json.decode(data)
        width, height = int(size["Width"]), int(size["Height"])
    except (msgspec.DecodeError, KeyError, TypeError, ValueError):
        return None
    return Resize(min(max(width, 0), _MAX_SIZE), min(max(height, 0), _MAX_SIZE))


class SpdyChannels(Channels):
    """Channels on SPDY: each a stream, named by its header `streamtype`."""

    def __init__(self, streams: Mapping[str, Stream], session: Session) -> None:
        self._streams = streams
        self._messages: asyncio.Queue[Message | None] = asyncio.Queue(16)
        self._readers: list[asyncio.Task[None]] = []
        if "stdin" in streams:
            self._readers.append(spawn(self._input(streams["stdin"]), name="spdy-stdin", expected=(ConnectionError,)))
        if "resize" in streams:
            self._readers.append(spawn(self._sizes(streams["resize"]), name="spdy-resize", expected=(ConnectionError,)))
        self._tasks = [*self._readers, spawn(self._watch(session), name="spdy-session", expected=(ConnectionError,))]

    @override
    async def receive(self) -> Message | None:
        return await self._messages.get()

    @override
    async def send(self, channel: int, data: bytes) -> None:
        stream = self._streams.get("stderr" if channel == STDERR else "stdout")
        if stream is not None:
            await stream.write(data)

    @override
    async def finish(self, status: bytes) -> None:
        for task in self._tasks:
            task.cancel()
        await self._streams["error"].write(status)
        for stream in self._streams.values():
            await stream.finish()

    def stop(self) -> None:
        """Read no more."""
        for task in self._tasks:
            task.cancel()

    async def _watch(self, session: Session) -> None:
        # No further stream comes: this ends with the connection.
        while await session.accept() is not None:
            pass
        # What the client sent before it left comes first.
        await asyncio.gather(*self._readers)
        await self._messages.put(None)

    async def _input(self, stream: Stream) -> None:
        while (data := await stream.read()) is not None:
            await self._messages.put(Input(data))
        await self._messages.put(InputEnd())

    async def _sizes(self, stream: Stream) -> None:
        rest = b""
        while (data := await stream.read()) is not None and len(rest) < _MAX_SIZE:
            # A JSON object per size, one after the other.
            *whole, rest = (rest + data).replace(b"}", b"}\n").split(b"\n")
            for text in whole:
                size = parse_size(text)
                if size is not None:
                    await self._messages.put(size)


def outcome(code: int) -> bytes:
    """The Status that a shell ends with."""
    if code == 0:
        return b'{"metadata":{},"status":"Success"}'
    status = {
        "metadata": {},
        "status": "Failure",
        "message": f"command terminated with non-zero exit code: {code}",
        "reason": "NonZeroExitCode",
        "details": {"causes": [{"reason": "ExitCode", "message": str(code)}]},
    }
    return msgspec.json.encode(status)


def problem_of(status: bytes) -> bytes:
    """The outcome for clients without Status support: the error message, or nothing on success."""
    return str(msgspec.json.decode(status).get("message", "")).encode()


def failed(error: StatusError) -> bytes:
    """The Status for a shell that could not be started."""
    return msgspec.json.encode(error.document())
