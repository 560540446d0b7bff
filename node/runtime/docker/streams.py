"""The streams of a process behind a Docker Engine: frames, exec, attach."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any

from typing_extensions import override

from node.runtime.docker.errors import unavailable_error
from node.runtime.interface import ContainerRuntimeError, Output, ProcessStream
from node.runtime.last_output import saving_the_end

# Before each frame: 1 is standard output, 2 standard error; three zero bytes; the frame's length.
_FRAME_HEADER = 8
_STDERR = 2
# An exec's exit code is known a moment after its stream has ended.
_MIN_POLL_DELAY = 0.005
_MAX_POLL_DELAY = 0.5
_CHUNK_SIZE = 64 * 1024


class Duplex:
    """An upgraded connection. It has no `writer` if the engine had closed it by the time that its head was read."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter | None) -> None:
        self._reader = reader
        self.writer = writer

    async def read(self) -> bytes:
        """The next bytes, or none at the end. Raises OSError when the connection has broken."""
        return await self._reader.read(_CHUNK_SIZE)

    async def write(self, data: bytes) -> None:
        """Send bytes, and wait while the engine takes none. Raises OSError when the connection has ended."""
        if self.writer is None:
            raise ConnectionResetError("the connection has ended")
        self.writer.write(data)
        await self.writer.drain()

    def write_eof(self) -> None:
        """Close only the direction to the engine."""
        if self.writer is not None and not self.writer.is_closing():
            self.writer.write_eof()

    def close(self, *, drop_unsent: bool = False) -> None:
        """Close the connection, by default after all that was written has been sent."""
        if self.writer is None:
            return
        if drop_unsent and self.writer.transport.get_write_buffer_size():
            self.writer.transport.abort()
        self.writer.close()


class FrameDecoder:
    """Takes frames apart as their bytes come in, however these are cut."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._left = 0
        self._stderr = False

    def feed(self, data: bytes) -> list[Output]:
        """Decode the bytes; partial frames are returned immediately.

        Raises:
            ContainerRuntimeError: when the bytes are not frames.
        """
        self._buffer += data
        frames = []
        while self._buffer:
            if self._left == 0:
                if len(self._buffer) < _FRAME_HEADER:
                    break
                if self._buffer[0] > _STDERR or any(self._buffer[1:4]):
                    raise ContainerRuntimeError("the engine's stream is not made of frames")
                self._stderr = self._buffer[0] == _STDERR
                self._left = int.from_bytes(self._buffer[4:_FRAME_HEADER], "big")
                del self._buffer[:_FRAME_HEADER]
                continue
            chunk = bytes(self._buffer[: self._left])
            del self._buffer[: self._left]
            self._left -= len(chunk)
            frames.append(Output(chunk, self._stderr))
        return frames


async def outputs(connection: Duplex, *, tty: bool) -> AsyncIterator[Output]:
    """What comes by a stream; with a terminal there is one stream without frames."""
    frames = FrameDecoder()
    try:
        while data := await connection.read():
            for output in [Output(data)] if tty else frames.feed(data):
                yield output
    except OSError as error:
        raise unavailable_error("closed the connection", error) from error


async def read_up_to(body: AsyncIterator[bytes], limit: int) -> bytes:
    """The first `limit` bytes of a stream, or all of a shorter one."""
    data = bytearray()
    async for chunk in body:
        data += chunk
        if len(data) >= limit:
            break
    return bytes(data[:limit])


async def json_lines(body: AsyncIterator[bytes]) -> AsyncIterator[Any]:
    """The JSON values of a stream that holds one per line."""
    buffer = b""
    async for data in body:
        *lines, buffer = (buffer + data).split(b"\n")
        for line in lines:
            if line.strip():
                yield json.loads(line)
    if buffer.strip():
        yield json.loads(buffer)


class EngineProcess(ProcessStream):
    """`ProcessStream` over an upgraded connection. `result` is the exit code, or None while the process runs.

    `half_closes`: whether the engine keeps sending output after we close our side. It does not for a main process whose
    stdin stays open for the next attach: the end of the input detaches, with exit code 0, and the process goes on.
    """

    def __init__(
        self,
        connection: Duplex,
        *,
        tty: bool,
        result: Callable[[], Awaitable[int | None]],
        resize: Callable[[int, int], Awaitable[None]],
        half_closes: bool = True,
        pid: Callable[[], Awaitable[int]] | None = None,
    ) -> None:
        self._pid = pid
        self._connection = connection
        self._half_closes = half_closes
        self._detached = False
        self._tty = tty
        self._result = result
        self._resize = resize
        self._ended = asyncio.Event()
        self._stdin_open = True

    @override
    def output(self) -> AsyncIterator[Output]:
        return self._output() if self._pid is None else saving_the_end(self._output(), self._pid)

    async def _output(self) -> AsyncGenerator[Output, None]:
        try:
            async for output in outputs(self._connection, tty=self._tty):
                yield output
        finally:
            self._ended.set()

    @override
    async def write(self, data: bytes) -> None:
        """Input after the process has exited is dropped."""
        if not self._stdin_open:
            return
        try:
            await self._connection.write(data)
        except OSError as error:
            self._stdin_open = False
            if await self._result() is None:
                raise unavailable_error("closed the connection", error) from error

    @override
    async def close_stdin(self) -> None:
        if self._stdin_open:
            self._stdin_open = False
            self._detached = not self._half_closes
            self._connection.write_eof()

    @override
    async def resize(self, width: int, height: int) -> None:
        await self._resize(width, height)

    @override
    async def exit_code(self) -> int:
        delay = _MIN_POLL_DELAY
        while (code := await self._result()) is None:
            if self._ended.is_set():
                if self._detached:
                    return 0
                await asyncio.sleep(delay)
            else:
                # Look again when the stream ends, and now and then: a child may hold it open.
                try:
                    async with asyncio.timeout(delay):
                        await self._ended.wait()
                    delay = _MIN_POLL_DELAY
                    continue
                except TimeoutError:
                    pass
            delay = min(2 * delay, _MAX_POLL_DELAY)
        return code

    @override
    async def close(self) -> None:
        self._stdin_open = False
        # The engine never takes input that an ended process has left unread, and a close would wait for that for ever.
        self._connection.close(drop_unsent=self._ended.is_set())
        self._ended.set()
