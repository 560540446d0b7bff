"""The agent's side: takes the sockets from a stand-in, and has a keeper wait to become the next one.

The keeper is a shell that holds the store's queue and reads from a socket whose other end only the agent has. When a
line or the end of that input comes, it executes the stand-in.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from kybern import linux
from node.kept_files import stamp
from node.network.linux import fd_store
from node.network.linux.fd_store import FdStore, ready
from node.processes import read as read_process

log = logging.getLogger(__name__)

# In the data directory. The stand-in answers a byte there with the store's queue.
SOCKET = "standby.sock"
_MODULE = "node.standby.main"
_KEEPER = 'read -r _; exec "$@"'
# A stand-in may still be starting when it is asked.
_ANSWER_TIMEOUT = 20.0
# This and the last answers of DNS must fit into the time that systemd allows for a stop.
_WAKE_TIMEOUT = 10.0
_POLL_INTERVAL = 0.05
_KILL_POLLS = 100
# Seconds between two looks at a keeper that waits.
CHECK_INTERVAL = 30.0


class Handover:
    """Moves the contents of `store` between this agent and the stand-ins before and after it."""

    def __init__(self, data_dir: Path, store: FdStore) -> None:
        self._data_dir = data_dir.absolute()
        self._store = store
        self._lifeline: socket.socket | None = None
        # Set when the keeper has become a stand-in that waits only for `release`, or has ended.
        self._answered = asyncio.Event()
        self._leaving = asyncio.Event()

    async def take(self, prepared: Callable[[], Awaitable[None]]) -> None:
        """Fill the store from the stand-in, which serves until `prepared` returns. Without one, return at once."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as door:
            try:
                with _short_path(self._data_dir) as path:
                    door.connect(path)
                await _first(prepared(), ready(door.fileno()))
                door.send(b"\n")
                async with asyncio.timeout(_ANSWER_TIMEOUT):
                    await ready(door.fileno())
                if queue := fd_store.receive(door)[1]:
                    self._store.adopt(queue)
                    log.info("took the sockets of cluster DNS and the relays over from the stand-in")
                    return
            except (FileNotFoundError, ConnectionRefusedError):
                pass
            except OSError as error:
                log.warning("the stand-in has not handed its sockets over: %r", error)
        # One that hangs, or that cannot be reached, would keep the ports.
        try:
            await dismiss(self._data_dir)
        except OSError as error:
            log.warning("the stand-in cannot be ended: %s", error)

    async def keep(self) -> None:
        """Have a keeper until cancelled or `wake` is called.

        Raises:
            OSError: when it cannot be started.
        """
        while not self._leaving.is_set():
            self._lifeline = self._lifeline or self._start()
            await self._watch(self._lifeline)
            if self._leaving.is_set():
                self._answered.set()
                return
            log.warning("the process that keeps the sockets of cluster DNS has ended; starting another")
            self._lifeline.close()
            self._lifeline = None
            await asyncio.to_thread(self._keeper.wait)
            await asyncio.sleep(1)

    async def _watch(self, lifeline: socket.socket) -> None:
        """Wait for the keeper's answer or its end. One that could not stand in is ended."""
        door = stamp(self._data_dir / SOCKET)
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL):
                    return await ready(lifeline.fileno())
            keeper = read_process(self._keeper.pid)
            is_stopped = keeper is not None and keeper.state in "Tt"
            if not self._leaving.is_set() and (is_stopped or stamp(self._data_dir / SOCKET) != door):
                self._keeper.kill()

    async def wake(self) -> bool:
        """Start the stand-in, and wait until it could serve at once. Returns whether there is a keeper."""
        self._leaving.set()
        if self._lifeline is None:
            return False
        with contextlib.suppress(OSError):
            self._lifeline.send(b"\n")
            async with asyncio.timeout(_WAKE_TIMEOUT):
                await self._answered.wait()
        return True

    def release(self) -> None:
        """Let the stand-in serve. The store must be closed."""
        self._leaving.set()
        if self._lifeline is not None:
            # Not closed, since `keep` may be waiting on it.
            with contextlib.suppress(OSError):
                self._lifeline.shutdown(socket.SHUT_WR)

    def _start(self) -> socket.socket:
        """Start a keeper; returns our end of its input."""
        ours, theirs = socket.socketpair()
        with contextlib.ExitStack() as undo, theirs, socket.socket(socket.AF_UNIX) as door:
            undo.enter_context(ours)
            (self._data_dir / SOCKET).unlink(missing_ok=True)
            # The file takes its mode from the socket.
            os.fchmod(door.fileno(), 0o600)
            with _short_path(self._data_dir) as path:
                door.bind(path)
            door.listen()
            passed = [door.fileno(), *self._store.queue()]
            stand_in = [sys.executable, "-P", "-m", _MODULE, str(self._data_dir), *map(str, passed)]
            # Not asyncio's, which would end it with the loop. Its session keeps a terminal's signals from it.
            self._keeper = subprocess.Popen(
                ["/bin/sh", "-c", _KEEPER, "kybern-standby", *stand_in],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                pass_fds=passed,
                cwd="/",
                start_new_session=True,
            )
            undo.pop_all()
        return ours


async def dismiss(data_dir: Path) -> None:
    """End the keeper or stand-in of a data directory, which closes its sockets. Idempotent.

    Raises:
        OSError: when it does not end.
    """
    for _ in range(_KILL_POLLS):
        if not (pids := await asyncio.to_thread(processes, data_dir)):
            (data_dir / SOCKET).unlink(missing_ok=True)
            return
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        await asyncio.sleep(_POLL_INTERVAL)
    raise TimeoutError(f"process {pids[0]} does not end")


def processes(data_dir: Path) -> list[int]:
    """The keepers and stand-ins of a data directory. This blocks."""
    words = os.fsencode(f"\0-m\0{_MODULE}\0{data_dir.absolute()}\0")
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            # Hosts that are containers of this one may have a data directory of the same name.
            if words in (process / "cmdline").read_bytes() and _sees(process, data_dir):
                found.append(int(process.name))
    return found


def _sees(process: Path, folder: Path) -> bool:
    return Path(f"{process}/root{folder.resolve()}").samefile(folder) and process.stat().st_uid == os.geteuid()


@contextlib.contextmanager
def _short_path(data_dir: Path) -> Iterator[str]:
    """The path of the socket. That of the directory may be too long for one."""
    folder = os.open(data_dir, linux.O_PATH | os.O_DIRECTORY)
    try:
        yield f"/proc/self/fd/{folder}/{SOCKET}"
    finally:
        os.close(folder)


async def _first(*waits: Awaitable[None]) -> None:
    tasks = [asyncio.ensure_future(wait) for wait in waits]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
