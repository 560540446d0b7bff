"""Passes the access log from the rings of HAProxy's workers to `log_copier`, in large pieces."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import sys
from pathlib import Path
from typing import cast

from node.proxy.ingress.config.access_log import RING
from node.proxy.ingress.haproxy import log_copier, log_files
from node.proxy.ingress.haproxy.process import Haproxy, send

log = logging.getLogger(__name__)

_PIECE_BYTES = 256 * 1024
# After a smaller piece than this, lines are left to gather for some seconds. HAProxy sends each line by itself
# until the socket is full, so a busy site costs it much less with a long pause.
_SMALL_PIECE_BYTES = 16 * 1024
_PAUSE = 0.5
# Seconds for which HAProxy keeps a silent connection; about the most that it takes.
_IDLE_TIMEOUT = 2_000_000
_EXIT_TIMEOUT = 1.0
# Seconds after which a copier that takes no more lines is replaced.
_WRITE_TIMEOUT = 30.0


class LogPump:
    """Run it in a task. The copier runs only while some worker logs."""

    def __init__(self, haproxy: Haproxy, proxy_folder: Path) -> None:
        self._haproxy = haproxy
        self.folder = proxy_folder / log_files.FOLDER
        self._new: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Queue()
        self._connections: set[asyncio.StreamWriter] = set()
        self._copier: asyncio.subprocess.Process | None = None
        self._nudge: asyncio.TimerHandle | None = None
        self._writing = asyncio.Lock()
        # Whether lines may have been lost that the copier has not been told of.
        self._has_lost = False

    async def attach(self, socket: str, *, with_past: bool) -> asyncio.StreamWriter:
        """Copy the lines of the worker at a socket. `write_eof` on the returned connection ends that.

        Its past is left out only if an earlier connection broke, so lines may be missing then.

        Raises:
            OSError: when the worker is not there.
        """
        reader, writer = await self._haproxy.connect(socket, limit=_PIECE_BYTES)
        send(writer, f"set timeout cli {_IDLE_TIMEOUT}; show events {RING} {'-w' if with_past else '-nw'}\n".encode())
        self._has_lost |= not with_past
        self._connections.add(writer)
        self._new.put_nowait((reader, writer))
        return writer

    async def run(self) -> None:
        """Copy until cancelled."""
        try:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    tasks.create_task(self._pump(*await self._new.get()), name="access log")
        finally:
            for writer in self._connections:
                writer.close()
            await self._end_copier()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # The transports of uvloop have the methods of this class, but do not inherit from it.
        rest, transport = b"", cast("asyncio.ReadTransport", writer.transport)
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while piece := await reader.read(_PIECE_BYTES):
                lines, newline, rest = (rest + piece).rpartition(b"\n")
                await self._write(lines + newline)
                if len(piece) < _SMALL_PIECE_BYTES:
                    transport.pause_reading()
                    await asyncio.sleep(_PAUSE)
                    transport.resume_reading()
        self._connections.discard(writer)
        async with self._writing:
            if not self._connections:
                await self._end_copier()

    async def _write(self, lines: bytes) -> None:
        async with self._writing:
            try:
                if self._copier is not None and self._copier.returncode is not None:
                    log.warning("the copier of the access log has ended with %d", self._copier.returncode)
                    await self._end_copier()
                if self._copier is None:
                    await asyncio.to_thread(self.folder.mkdir, mode=0o700, exist_ok=True)
                    command = (sys.executable, "-I", "-S", log_copier.__file__, self.folder)
                    self._copier = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.PIPE)
                assert self._copier.stdin is not None  # noqa: S101 - it is a pipe
                send(self._copier.stdin, log_copier.DROPPED + lines if self._has_lost else lines)
                self._has_lost = False
                self._nudge = self._nudge or asyncio.get_running_loop().call_later(_WRITE_TIMEOUT / 2, self._continue)
                async with asyncio.timeout(_WRITE_TIMEOUT):
                    await self._copier.stdin.drain()
            except OSError as error:
                log.warning("lines of the access log are lost: %r", error)
                self._has_lost = True
                await self._end_copier()
                await asyncio.sleep(_EXIT_TIMEOUT)

    def _continue(self) -> None:
        """A copier that was stopped would otherwise be noticed only once its pipe is full."""
        self._nudge = None
        if self._copier is not None and self._copier.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                self._copier.send_signal(signal.SIGCONT)

    async def _end_copier(self) -> None:
        if (copier := self._copier) is None or copier.stdin is None:
            return
        copier.stdin.close()
        try:
            async with asyncio.timeout(_EXIT_TIMEOUT):
                await copier.wait()
        except TimeoutError:
            with contextlib.suppress(ProcessLookupError):
                copier.kill()
            await copier.wait()
        self._has_lost |= copier.returncode != 0
        self._copier = None
