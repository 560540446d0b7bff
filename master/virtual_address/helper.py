"""The master's connection to the program that may add addresses, `node.network.virtual_address`."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Protocol

SOCKET = Path("/run/kybern-address.sock")
# The first answer includes the program's start.
_TIMEOUT = 30.0


class Helper(Protocol):
    """Takes the lines that `node.network.virtual_address` describes."""

    async def ask(self, line: str) -> str:
        """The answer to a line.

        Raises:
            OSError: when the program is gone or does not answer.
        """
        ...


class _Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        # Answers that have not been read, with those to requests that were cancelled.
        self._owed = 0

    async def ask(self, line: str) -> str:
        if self._writer.is_closing():
            raise ConnectionError("the helper for the address has ended")
        self._writer.write(f"{line}\n".encode())
        self._owed += 1
        answer = b""
        async with asyncio.timeout(_TIMEOUT):
            while self._owed:
                if not (answer := await self._reader.readline()):
                    raise ConnectionError("the helper for the address has ended; see kybern-address@ in the journal")
                self._owed -= 1
        return answer.decode(errors="replace").strip()


@contextlib.asynccontextmanager
async def connect(path: Path = SOCKET) -> AsyncIterator[Helper]:
    """A helper for as long as the block lasts: systemd's if its socket is there, otherwise a child process.

    Raises:
        OSError: when it cannot be started.
    """
    async with contextlib.AsyncExitStack() as stack:
        if await asyncio.to_thread(path.is_socket):
            reader, writer = await asyncio.open_unix_connection(path)
        else:
            ours, theirs = socket.socketpair()
            with theirs:
                reader, writer = await asyncio.open_unix_connection(sock=ours)
                stack.callback(writer.close)
                arguments = (sys.executable, "-I", "-m", "node.network.virtual_address")
                process = await asyncio.create_subprocess_exec(
                    *arguments, stdin=theirs.fileno(), stdout=theirs.fileno()
                )
            stack.push_async_callback(_reap, process)
        stack.callback(writer.close)
        yield _Connection(reader, writer)


async def _reap(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(2.0):
            await process.wait()
    if process.returncode is None:
        process.kill()
        await process.wait()
