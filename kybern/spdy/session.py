"""A SPDY client or server session over any byte transport."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Mapping
from typing import Protocol

from kybern.spdy import frames

# Bytes buffered per stream before reading from the connection pauses.
_MAX_BUFFERED_BYTES = 256 * 1024
_MAX_STREAMS = 1024
# Many streams share this much instead.
_MAX_SHARED_BYTES = 8 << 20
_CHUNK_SIZE = 64 * 1024
_PROTOCOL_ERROR = 1
_REFUSED = 3
_CANCEL = 5


class Transport(Protocol):
    """A connection that carries the frames."""

    async def read(self) -> bytes:
        """Read the available bytes; empty at EOF."""
        ...

    async def write(self, data: bytes) -> None:
        """Send bytes, with backpressure.

        Raises:
            ConnectionError: when the connection is gone.
        """
        ...


class Stream:
    """One stream. Each direction closes independently."""

    def __init__(self, session: Session, number: int, headers: Mapping[str, str]) -> None:
        self.number = number
        self.headers = headers
        self._session = session
        self._chunks: deque[bytes] = deque()
        self._size = 0
        self._readable = asyncio.Event()
        self._room = asyncio.Event()
        self._ended = False
        self._broken = False
        self._closed = False

    async def read(self) -> bytes | None:
        """The next bytes; None at the end (or when the stream or the connection broke)."""
        while not self._chunks:
            if self._ended:
                return None
            self._readable.clear()
            await self._readable.wait()
        data = self._chunks.popleft()
        self._size -= len(data)
        if self._size <= self._allowance():
            self._room.set()
        return data

    async def write(self, data: bytes) -> None:
        """Send bytes.

        Raises:
            ConnectionError: when the other side has reset the stream or is gone.
        """
        for at in range(0, len(data), _CHUNK_SIZE):
            if self._closed or self._broken:
                raise ConnectionResetError("the stream is closed")
            await self._session.send(self._session.encoder.data(self.number, data[at : at + _CHUNK_SIZE]))

    async def close(self) -> None:
        """Close the sending side. Idempotent."""
        if not self._closed and not self._broken:
            self._closed = True
            await self._session.send(self._session.encoder.data(self.number, b"", fin=True))

    async def put(self, data: bytes, fin: bool) -> None:
        """Buffer data from the peer; waits while the buffer is full."""
        if self._broken or self._ended:
            return
        self._ended = fin
        if data:
            self._chunks.append(data)
            self._size += len(data)
        self._readable.set()
        if self._size > self._allowance():
            self._room.clear()
            await self._room.wait()

    def _allowance(self) -> int:
        return min(_MAX_BUFFERED_BYTES, _MAX_SHARED_BYTES // max(1, len(self._session.streams)))

    def abort(self) -> None:
        """Abort both directions: the stream was reset or is no longer needed."""
        self._chunks.clear()
        self._size = 0
        # A wait for buffer space would block the whole connection.
        self.connection_lost()

    def connection_lost(self) -> None:
        """The connection is gone: nothing can be sent any more, but what has arrived can be read."""
        self._ended = self._broken = True
        self._readable.set()
        self._room.set()

    async def finish(self) -> None:
        """Close the sending side and discard further input."""
        try:
            await self.close()
        finally:
            self.abort()
            self._session.streams.pop(self.number, None)


class Session:
    """Reads frames until the connection ends; new streams come out of `accept`."""

    def __init__(self, transport: Transport) -> None:
        self.encoder = frames.Encoder()
        self.streams: dict[int, Stream] = {}
        self._transport = transport
        self._decoder = frames.Decoder()
        self._new: asyncio.Queue[Stream | None] = asyncio.Queue()
        self._sending = asyncio.Lock()
        # A client's streams have odd numbers.
        self._next = 1

    async def run(self) -> None:
        """Serve the connection until it closes.

        Raises:
            SpdyError: when the other side does not speak SPDY/3.1.
        """
        try:
            while data := await self._transport.read():
                for frame in self._decoder.feed(data):
                    await self._take(frame)
        finally:
            for stream in tuple(self.streams.values()):
                stream.connection_lost()
            self._new.put_nowait(None)

    async def accept(self) -> Stream | None:
        """The next stream that the other side has opened; None at the end of the connection."""
        return await self._new.get()

    async def open(self, headers: Mapping[str, str]) -> Stream:
        """Open a stream, as the client.

        Raises:
            ConnectionError: when the connection is gone.
        """
        async with self._sending:
            number, self._next = self._next, self._next + 2
            stream = self.streams[number] = Stream(self, number, headers)
            await self._transport.write(self.encoder.syn_stream(number, headers))
        return stream

    async def send(self, data: bytes) -> None:
        """Send one frame, whole."""
        async with self._sending:
            await self._transport.write(data)

    async def reset(self, stream: Stream) -> None:
        """End a stream at once, in both directions."""
        stream.abort()
        self.streams.pop(stream.number, None)
        await self.send(self.encoder.rst_stream(stream.number, _CANCEL))

    async def _take(self, frame: frames.Frame) -> None:
        match frame:
            case frames.SynStream(number, headers, fin):
                await self._open(number, headers, fin)
            case frames.Data(number, data, fin):
                stream = self.streams.get(number)
                # Drop late data for a stream that was reset.
                if stream is not None:
                    await stream.put(data, fin)
            case frames.RstStream(number, _):
                stream = self.streams.pop(number, None)
                if stream is not None:
                    # Earlier data stays readable: containerd resets a stream that it has just written to.
                    stream.connection_lost()
            case frames.Ping(number):
                # Even numbers are answers to pings of ours, and we send none.
                if number % 2:
                    await self.send(self.encoder.ping(number))
            case _:
                pass

    async def _open(self, number: int, headers: Mapping[str, str], fin: bool) -> None:
        if number in self.streams or number % 2 == 0:
            await self.send(self.encoder.rst_stream(number, _PROTOCOL_ERROR))
            return
        if len(self.streams) >= _MAX_STREAMS:
            await self.send(self.encoder.rst_stream(number, _REFUSED))
            return
        stream = self.streams[number] = Stream(self, number, headers)
        async with self._sending:
            # Header compression is stateful, so frames must be sent in encoding order.
            await self._transport.write(self.encoder.syn_reply(number))
        self._new.put_nowait(stream)
        if fin:
            await stream.put(b"", fin=True)
