"""The streams of a process behind a Docker Engine: frames, exec, attach."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from typing import Any

from typing_extensions import override

from node.runtime.docker.http import EngineResponse, unavailable_error
from node.runtime.interface import ContainerRuntimeError, Output, ProcessStream
from node.runtime.last_output import saving_the_end

# Before each frame: 1 is standard output, 2 standard error; three zero bytes; the frame's length.
_FRAME_HEADER = 8
_STDERR = 2
# An exec's exit code is known a moment after its stream has ended.
_MIN_POLL_DELAY = 0.005
_MAX_POLL_DELAY = 0.5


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


async def outputs(response: EngineResponse, *, tty: bool) -> AsyncIterator[Output]:
    """What comes by a stream; with a terminal there is one stream without frames."""
    frames = FrameDecoder()
    async for data in response.body():
        if tty:
            yield Output(data)
        else:
            for output in frames.feed(data):
                yield output


async def json_lines(response: EngineResponse) -> AsyncIterator[Any]:
    """The JSON values of a stream that holds one per line."""
    buffer = b""
    async for data in response.body():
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
        response: EngineResponse,
        *,
        tty: bool,
        result: Callable[[], Awaitable[int | None]],
        resize: Callable[[int, int], Awaitable[None]],
        half_closes: bool = True,
        pid: Callable[[], Awaitable[int]] | None = None,
    ) -> None:
        self._pid = pid
        self._answer = response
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
            async for output in outputs(self._answer, tty=self._tty):
                yield output
        finally:
            self._ended.set()

    @override
    async def write(self, data: bytes) -> None:
        """Input after the process has exited is dropped."""
        if not self._stdin_open:
            return
        try:
            self._answer.writer.write(data)
            await self._answer.writer.drain()
        except OSError as error:
            self._stdin_open = False
            if await self._result() is None:
                raise unavailable_error("closed the connection", error) from error

    @override
    async def close_stdin(self) -> None:
        if self._stdin_open:
            self._stdin_open = False
            self._detached = not self._half_closes
            if self._answer.writer.can_write_eof() and not self._answer.writer.is_closing():
                self._answer.writer.write_eof()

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
        if self._ended.is_set() and self._answer.writer.transport.get_write_buffer_size():
            # The engine never takes input that the process has left unread, and a close would wait for that for ever.
            self._answer.writer.transport.abort()
        self._ended.set()
        self._answer.close()
