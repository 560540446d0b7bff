"""Processes in containers of a CRI runtime: the runtime serves their streams over SPDY, at a URL that it tells.

One stream each for standard input, output and error, the terminal's size, and how it ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from typing_extensions import override

from kybern.pb.cri import runtime_pb2 as pb
from kybern.spdy.frames import SpdyError
from kybern.spdy.session import Session, Stream
from kybern.tasks import spawn
from node.runtime.cri.leftovers import Leftovers
from node.runtime.docker.endpoint import Endpoint
from node.runtime.docker.streams import Duplex
from node.runtime.interface import ContainerRuntimeError, Output, ProcessStream
from node.runtime.last_output import saving_the_end
from node.runtime.rpc.client import REQUEST_TIMEOUT, CriClient, unavailable_error

# The fourth version tells exit codes; all runtimes that speak version 1 of the CRI have it.
_PROTOCOL = "v4.channel.k8s.io"
_CHUNK_SIZE = 64 * 1024
# What a process wrote that waits for its reader.
_MAX_QUEUED_CHUNKS = 16
_RECEIVE_BUFFER_BYTES = 512 * 1024
# Seconds without a full queue, after which the buffers before it have room too.
_CATCH_UP_TIME = 1.0

# `ExecPipes.closing`, for one container.
Pipes = Callable[[Callable[[], bool]], contextlib.AbstractAsyncContextManager[None]]


@dataclass(frozen=True, slots=True)
class MainProcess:
    """Asks the runtime what the streams of an attach do not tell."""

    pid: Callable[[], Awaitable[int]]
    exit_code: Callable[[], Awaitable[int]]


class _Connection:
    """An upgraded connection, as a SPDY session wants it."""

    def __init__(self, connection: Duplex) -> None:
        self._connection = connection

    async def read(self) -> bytes:
        try:
            return await self._connection.read()
        except OSError:
            return b""

    async def write(self, data: bytes) -> None:
        try:
            await self._connection.write(data)
        except OSError as error:
            raise ConnectionResetError(str(error)) from error


async def connect(
    client: CriClient,
    request: pb.ExecRequest | pb.AttachRequest,
    *,
    main_process: MainProcess | None = None,
    pipes: Pipes | None = None,
    half_closes: bool = True,
) -> CriProcess:
    """Ask for an exec or an attach, and connect to the URL with which the runtime answers.

    `half_closes` as in `node.runtime.docker.streams.EngineProcess`: containerd does the same as Docker.

    Raises:
        ContainerRuntimeError: when the runtime does not serve the streams.
    """
    if isinstance(request, pb.ExecRequest):
        url = (await client.call(client.runtime.Exec, request, seconds=REQUEST_TIMEOUT)).url
    else:
        url = (await client.call(client.runtime.Attach, request, seconds=REQUEST_TIMEOUT)).url
    parts = urlsplit(url)
    if parts.scheme != "http":
        raise ContainerRuntimeError(
            f"the runtime serves streams at {url!r}; TLS is not supported, so turn off enable_tls_streaming"
        )
    from node.runtime.docker.stream_client import StreamClient  # noqa: PLC0415 - aiohttp is loaded at the first use

    streams = StreamClient(Endpoint(host=parts.hostname or "localhost", port=parts.port or 80))
    headers = {"Upgrade": "SPDY/3.1", "X-Stream-Protocol-Version": _PROTOCOL}
    connection = await streams.upgrade(parts.path, headers=headers)
    if main_process is not None and (writer := connection.writer) is not None:
        # The kernel would let the buffer grow beyond what `saving_the_end` reads ahead.
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
    process = CriProcess(connection, main_process, half_closes=half_closes)
    try:
        await process.begin(request, pipes)
    except ConnectionError as error:
        await process.close()
        raise unavailable_error(f"closed the connection: {error}") from error
    return process


class CriProcess(ProcessStream):
    """`ProcessStream` over SPDY."""

    def __init__(self, connection: Duplex, main_process: MainProcess | None, *, half_closes: bool = True) -> None:
        self._connection = connection
        self._half_closes = half_closes
        self._detached = False
        self.leftovers = Leftovers()
        self._session = Session(_Connection(connection))
        self._main_process = main_process
        self._running: asyncio.Task[None] | None = None
        self._streams: dict[str, Stream] = {}
        self._outcome: asyncio.Task[bytes] | None = None
        self._written: asyncio.Queue[Output | None] = asyncio.Queue(_MAX_QUEUED_CHUNKS)
        # When the reader last took from a full queue; infinite until it begins to read.
        self._was_full_at = math.inf

    async def begin(self, request: pb.ExecRequest | pb.AttachRequest, pipes: Pipes | None) -> None:
        """Open the streams."""
        self._running = spawn(self._run(pipes), name="cri-streams")
        # The runtime waits for exactly these, before it starts anything.
        stream_types = {
            "error": True,
            "stdin": request.stdin,
            "stdout": request.stdout,
            "stderr": request.stderr,
            "resize": request.tty,
        }
        for kind in (name for name, enabled in stream_types.items() if enabled):
            self._streams[kind] = await self._session.open({"streamType": kind})
        self._outcome = asyncio.create_task(_read_all(self._streams["error"]), name="cri-outcome")

    async def _run(self, pipes: Pipes | None) -> None:
        # What is no SPDY ends the streams like a lost connection.
        with contextlib.suppress(SpdyError, ConnectionError):
            async with pipes(self._is_behind) if pipes is not None else contextlib.nullcontext():
                await self._session.run()

    def _is_behind(self) -> bool:
        return self._written.full() or asyncio.get_running_loop().time() - self._was_full_at < _CATCH_UP_TIME

    @override
    def output(self) -> AsyncIterator[Output]:
        return self._output() if self._main_process is None else saving_the_end(self._output(), self._main_process.pid)

    async def _output(self) -> AsyncGenerator[Output, None]:
        written, self._was_full_at = self._written, -math.inf

        async def copy(stream: Stream, stderr: bool) -> None:
            while (data := await stream.read()) is not None:
                await written.put(Output(data, stderr))
            await written.put(None)

        streams = [(self._streams[name], name == "stderr") for name in ("stdout", "stderr") if name in self._streams]
        copying = [spawn(copy(*source), name="cri-output") for source in streams]
        left = len(copying)
        try:
            while left:
                if written.full():
                    self._was_full_at = asyncio.get_running_loop().time()
                output = await written.get()
                if output is None:
                    left -= 1
                else:
                    yield output
            async for output in self.leftovers.read():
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
        if stream is not None:
            self._detached = not self._half_closes
            with contextlib.suppress(ConnectionError):
                await stream.close()

    @override
    async def resize(self, width: int, height: int) -> None:
        if stream := self._streams.get("resize"):
            with contextlib.suppress(ConnectionError):
                await stream.write(json.dumps({"Width": width, "Height": height}).encode())

    @override
    async def exit_code(self) -> int:
        if self._detached:
            return 0
        if self._main_process is not None:
            return await self._main_process.exit_code()
        if self._outcome is None:
            raise unavailable_error("was never asked")
        payload = await asyncio.shield(self._outcome)
        if not payload:
            raise unavailable_error("closed the connection before the command had ended")
        return exit_code(payload)

    @override
    async def close(self) -> None:
        self._connection.close()
        self.leftovers.close()
        tasks = [task for task in (self._running, self._outcome) if task is not None]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


async def _read_all(stream: Stream) -> bytes:
    data = bytearray()
    while (chunk := await stream.read()) is not None:
        data += chunk
    return bytes(data)


def exit_code(payload: bytes) -> int:
    """The exit code in the Status that ends a command.

    Raises:
        ContainerRuntimeError: when the command could not be run at all.
    """
    try:
        status: dict[str, Any] = json.loads(payload)
    except ValueError:
        raise ContainerRuntimeError(f"unexpected exit status from the runtime: {payload[:200]!r}") from None
    if status.get("status") == "Success":
        return 0
    for cause in (status.get("details") or {}).get("causes") or ():
        if cause.get("reason") == "ExitCode":
            return int(cause["message"])
    raise ContainerRuntimeError(str(status.get("message") or "the command could not be run"))
