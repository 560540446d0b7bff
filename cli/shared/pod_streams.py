"""Streams files through a program in a container, such as tar. The container needs `sh`.

`kybern compose cp` uses this to copy files to and from a service's container. The export and import of a namespace use
it to read and fill claims through a temporary pod. Like `kubectl cp`, it works through the API's exec.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import IO

from kybern.client import remote_command
from kybern.client.objects import ObjectsClient
from kybern.client.remote_command import Streams
from kybern.errors import UserError
from kybern.formatting import sentence

_CHUNK_BYTES = 256 << 10
_MAX_ERROR_BYTES = 1000


@dataclass(frozen=True)
class PodStream:
    """Runs programs in a container, and streams their input or output.

    Methods raise UserError with the program's error output, and StatusError.
    """

    api: ObjectsClient
    namespace: str
    pod: str
    container: str
    # Returns the hint for a program's exit code and error output.
    advice: Callable[[int, str], str] = lambda *_: ""

    async def read(self, command: Sequence[str], receive: Callable[[bytes], object]) -> None:
        """Run a command, and pass all of its standard output to `receive`."""
        output = _MarkedOutput(receive)
        await self._run([*output.shell, *command], output.take, output.confirmation())

    async def write(self, command: Sequence[str], file: IO[bytes], progress: Callable[[int], object] = int) -> None:
        """Run a command with a file as its input, and discard its output. `progress` gets the bytes read so far."""
        await self._run(command, len, chunks(file, progress))

    async def _run(
        self, command: Sequence[str], stdout: Callable[[bytes], object], stdin: AsyncIterator[bytes]
    ) -> None:
        stderr = bytearray()
        streams = Streams(stdout, lambda data: stderr.extend(data[: _MAX_ERROR_BYTES - len(stderr)]), stdin)
        if code := await remote_command.execute(self.api, self.namespace, self.pod, self.container, command, streams):
            text = sentence(stderr.decode(errors="replace")) or f"exit code {code}"
            raise UserError(f"the copy failed in {self.pod}: {text}", self.advice(code, text))


async def chunks(file: IO[bytes], progress: Callable[[int], object] = int) -> AsyncIterator[bytes]:
    """Yield a file's content from its start, in chunks. `progress` gets the number of bytes read so far."""
    file.seek(0)
    while data := file.read(_CHUNK_BYTES):
        yield data
        progress(file.tell())


class _MarkedOutput:
    """Keeps a command's connection open until all of its output has arrived.

    Kubernetes closes the connection when the command ends, and output that a slow client has not read by then can be
    lost. So the command runs inside `shell`, which prints a random marker after the output, and then waits for a line
    on its input. `confirmation` sends that line once the marker has arrived.
    """

    def __init__(self, receive: Callable[[bytes], object]) -> None:
        self._receive = receive
        mark = secrets.token_hex(16)
        self.shell = ("sh", "-c", f'"$@" </dev/null; code=$?; printf {mark}; read -r line; exit $code', "sh")
        self._mark, self._held = mark.encode(), b""
        self._arrived = asyncio.Event()

    def take(self, data: bytes) -> None:
        """Pass output on to the receiver, but hold back the last bytes, which may be the marker."""
        data = self._held + data
        output, self._held = data[: -len(self._mark)], data[-len(self._mark) :]
        if output:
            self._receive(output)
        if self._held == self._mark:
            self._arrived.set()

    async def confirmation(self) -> AsyncIterator[bytes]:
        """Yield the line that lets the shell exit, once the marker has arrived."""
        await self._arrived.wait()
        yield b"\n"
