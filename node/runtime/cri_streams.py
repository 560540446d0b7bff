"""Processes in containers of a CRI runtime: the runtime serves their streams over SPDY, at a URL that it tells.

One stream each for standard input, output and error, the terminal's size, and how it ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any
from urllib.parse import urlsplit

from typing_extensions import override

from kybern.spdy.frames import SpdyError
from kybern.spdy.session import Session, Stream
from node.runtime.cri_client import lost
from node.runtime.engine_http import Answer, EngineHttp
from node.runtime.interface import Output, ProcessStream, RuntimeFailure

# The fourth version tells exit codes; all runtimes that speak version 1 of the CRI have it.
_PROTOCOL = "v4.channel.k8s.io"
_PIECE = 64 * 1024
# What a process wrote that waits for its reader.
_MOST_WAITING = 16


class _Connection:
    """An upgraded connection, as a SPDY session wants it."""

    def __init__(self, answer: Answer) -> None:
        self._answer = answer

    async def read(self) -> bytes:
        try:
            return await self._answer.reader.read(_PIECE)
        except OSError:
            return b""

    async def write(self, data: bytes) -> None:
        try:
            self._answer.writer.write(data)
            await self._answer.writer.drain()
        except OSError as error:
            raise ConnectionResetError(str(error)) from error


async def connect(
    url: str,
    *,
    tty: bool,
    stdin: bool,
    main_process: Callable[[], Awaitable[int]] | None = None,
    half_closes: bool = True,
) -> CriProcess:
    """The process behind a URL of Exec or Attach. `main_process` waits for the exit code where the streams tell none.

    `half_closes` as in `node.runtime.docker_streams.EngineProcess`: containerd does the same as Docker.

    Raises:
        RuntimeFailure: when the runtime does not serve the streams.
    """
    parts = urlsplit(url)
    if parts.scheme != "http":
        raise RuntimeFailure(
            f"the runtime serves streams at {url!r}; TLS is not supported, so turn off enable_tls_streaming"
        )
    http = EngineHttp(f"tcp://{parts.hostname}:{parts.port or 80}")
    headers = {"Connection": "Upgrade", "Upgrade": "SPDY/3.1", "X-Stream-Protocol-Version": _PROTOCOL}
    answer = await http.open("POST", parts.path, headers=headers)
    if answer.status != 101:
        answer.close()
        raise RuntimeFailure(f"the runtime does not serve streams: HTTP {answer.status}")
    process = CriProcess(answer, main_process, half_closes=half_closes)
    try:
        await process.begin(tty=tty, stdin=stdin)
    except ConnectionError as error:
        await process.close()
        raise lost(f"closed the connection: {error}") from error
    return process


class CriProcess(ProcessStream):
    """`ProcessStream` over SPDY."""

    def __init__(
        self, answer: Answer, main_process: Callable[[], Awaitable[int]] | None, *, half_closes: bool = True
    ) -> None:
        self._answer = answer
        self._half_closes = half_closes
        self._session = Session(_Connection(answer))
        self._main_process = main_process
        self._running: asyncio.Task[None] | None = None
        self._streams: dict[str, Stream] = {}
        self._outcome: asyncio.Task[bytes] | None = None

    async def begin(self, *, tty: bool, stdin: bool) -> None:
        """Open the streams."""
        self._running = asyncio.create_task(self._run(), name="cri-streams")
        # The runtime waits for exactly these, before it starts anything.
        wanted = {"error": True, "stdin": stdin, "stdout": True, "stderr": not tty, "resize": tty}
        for kind in (name for name, there in wanted.items() if there):
            self._streams[kind] = await self._session.open({"streamType": kind})
        self._outcome = asyncio.create_task(_all(self._streams["error"]), name="cri-outcome")

    async def _run(self) -> None:
        # What is no SPDY ends the streams like a lost connection.
        with contextlib.suppress(SpdyError, ConnectionError):
            await self._session.run()

    @override
    async def output(self) -> AsyncIterator[Output]:
        written: asyncio.Queue[Output | None] = asyncio.Queue(_MOST_WAITING)

        async def copy(stream: Stream, stderr: bool) -> None:
            while (data := await stream.read()) is not None:
                await written.put(Output(data, stderr))
            await written.put(None)

        streams = [(self._streams[name], name == "stderr") for name in ("stdout", "stderr") if name in self._streams]
        copying = [asyncio.create_task(copy(*each)) for each in streams]
        left = len(copying)
        try:
            while left:
                output = await written.get()
                if output is None:
                    left -= 1
                else:
                    yield output
        finally:
            for task in copying:
                task.cancel()
            await asyncio.wait(copying)

    @override
    async def write(self, data: bytes) -> None:
        """Input after the process has exited is dropped."""
        if stream := self._streams.get("stdin"):
            with contextlib.suppress(ConnectionError):
                await stream.write(data)

    @override
    async def close_stdin(self) -> None:
        stream = self._streams.get("stdin")
        if stream is not None and self._half_closes:
            with contextlib.suppress(ConnectionError):
                await stream.close()

    @override
    async def resize(self, width: int, height: int) -> None:
        if stream := self._streams.get("resize"):
            with contextlib.suppress(ConnectionError):
                await stream.write(json.dumps({"Width": width, "Height": height}).encode())

    @override
    async def exit_code(self) -> int:
        if self._main_process is not None:
            return await self._main_process()
        if self._outcome is None:
            raise lost("was never asked")
        told = await asyncio.shield(self._outcome)
        if not told:
            raise lost("closed the connection before the command had ended")
        return exit_code(told)

    @override
    async def close(self) -> None:
        self._answer.close()
        tasks = [task for task in (self._running, self._outcome) if task is not None]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


async def _all(stream: Stream) -> bytes:
    data = bytearray()
    while (piece := await stream.read()) is not None:
        data += piece
    return bytes(data)


def exit_code(told: bytes) -> int:
    """The exit code in the Status that ends a command.

    Raises:
        RuntimeFailure: when the command could not be run at all.
    """
    try:
        status: dict[str, Any] = json.loads(told)
    except ValueError:
        raise RuntimeFailure(f"unexpected exit status from the runtime: {told[:200]!r}") from None
    if status.get("status") == "Success":
        return 0
    for cause in (status.get("details") or {}).get("causes") or ():
        if cause.get("reason") == "ExitCode":
            return int(cause["message"])
    raise RuntimeFailure(str(status.get("message") or "the command could not be run"))
