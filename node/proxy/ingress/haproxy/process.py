"""HAProxy as a daemon. It outlives the agent, so a restart or an upgrade of the agent drops no request."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import logging
import os
import pwd
import re
import secrets
import signal
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from kybern import linux
from node import processes
from node.network.linux.commands import RoutingError, run_tool
from node.network.policies.proxy_identity import PROXY_GROUP

log = logging.getLogger(__name__)

PROGRAM = "haproxy"
# Below the node's data directory.
FOLDER = "ingress"
_MARK = "loaded.cfg"
_POLL_INTERVAL = 0.05
# In steps: how often a signal is repeated, and when to give up.
_RESIGNAL_POLLS = 20
_TIMEOUT_POLLS = 1200
_END_POLLS = 200
_NOBODY = 65534
# A line of the runtime API must fit into a buffer.
_MAX_LINE_BYTES = 16 * 1024
_COMMAND_TIMEOUT = 10.0
# The statistics of 100,000 backends fit.
_MAX_ANSWER_BYTES = 64 * 2**20
# It has no status codes. Any other answer counts as a refusal, which costs no more than a reload.
_DONE = re.compile(
    r"(IP|port|nothing) changed|no need to change|New empty certificate|Transaction created|Committing |Success!"
    r"|Inserting certificate .*\.$|Entry .* deleted in|Certificate .* deleted!"
)
# The share of the machine's memory that the workers which reloads have replaced may take together.
_REPLACED_SHARE = 0.05


def worker_identity() -> tuple[int, int] | None:
    """The uid and gid of the processes that read requests. The user is the package's, or nobody. None without root."""
    if os.geteuid() != 0:
        return None
    with contextlib.suppress(KeyError):
        return pwd.getpwnam(PROGRAM).pw_uid or _NOBODY, PROXY_GROUP
    return _NOBODY, PROXY_GROUP


def require_free(ports: Iterable[int]) -> None:
    """Check that nothing listens. HAProxy sets SO_REUSEPORT, and would share a port with the host's own HAProxy.

    Raises:
        RoutingError: when a port is taken.
    """
    for port in ports:
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            try:
                probe.bind(("", port))
            except OSError as error:
                why = "it is in use by another program" if error.errno == errno.EADDRINUSE else error.strerror
                raise RoutingError(f"HAProxy cannot listen on port {port}: {why}") from error


def send(writer: asyncio.StreamWriter, data: bytes) -> None:
    """Write to a socket or a pipe.

    Raises:
        ConnectionResetError: when it is closed. For that, uvloop would raise a RuntimeError.
    """
    if writer.is_closing():
        raise ConnectionResetError(errno.ECONNRESET, "the other end has closed the connection")
    writer.write(data)


def _lines(commands: Iterable[str]) -> Iterator[str]:
    """Commands joined into lines. One with a payload, which has several lines itself, stays alone."""
    line = ""
    for command in commands:
        if line and ("\n" in line or "\n" in command or len(line) + len(command) > _MAX_LINE_BYTES):
            yield line
            line = ""
        line = f"{line}; {command}" if line else command
    if line:
        yield line


class Haproxy:
    """The HAProxy that serves `haproxy.cfg` of a folder, whichever agent started it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder.absolute()
        self._number = 0
        # The file name of the runtime API of the configuration that was last loaded.
        self.socket = ""
        self._config = str(self._folder / "haproxy.cfg")
        self._daemon = processes.Daemon(PROGRAM, self._config)
        self._is_loading = False

    def running(self) -> bool:
        """Whether it runs."""
        return self._pid(_MARK) is not None

    @contextlib.contextmanager
    def notifying_of_end(self, notify: Callable[[], None]) -> Iterator[None]:
        """Call `notify` if the main process ends during the block."""
        with contextlib.ExitStack() as stack:
            if (pid := self._pid()) is not None:
                with contextlib.suppress(OSError):
                    stack.callback(os.close, descriptor := linux.pidfd_open(pid))
                    loop = asyncio.get_running_loop()
                    loop.add_reader(descriptor, notify)
                    stack.callback(loop.remove_reader, descriptor)
            yield

    def is_serving(self) -> bool:
        """Whether it runs, and is not in the middle of a start or a reload."""
        return not self._is_loading and self.running()

    def activity(self) -> tuple[int, bool]:
        """The CPU time of its processes in ticks, and whether one of them wants a processor now. This blocks."""
        pids = self._daemon.pids()
        return sum(process.ticks for process in filter(None, map(processes.read, pids))), processes.is_runnable(pids)

    async def ping(self, timeout: float) -> None:
        """Wait for any answer of the worker that was started last.

        Raises:
            OSError: TimeoutError without an answer, and FileNotFoundError if the next agent could not find HAProxy.
        """
        async with asyncio.timeout(timeout):
            try:
                await self._ask("show version")
            except BlockingIOError:
                # Earlier questions fill the socket's backlog.
                await asyncio.Event().wait()
        (self._folder / "haproxy.pid").stat()

    async def load(self) -> None:
        """Start or reload it, and wait until it has read its files.

        Raises:
            RoutingError: when it refuses them, or its ports are taken.
        """
        # A socket with a new name is part of each configuration: its file shows that HAProxy has read this version.
        mark = self._folder / f"{secrets.token_hex(8)}.sock"
        self._is_loading = True
        try:
            await self._load(mark)
        finally:
            self._is_loading = False
        # Until now the old socket was the way to tell a worker that hangs from a reload that fails.
        self.socket = mark.name
        for old in set(self._folder.glob("*.sock")) - {mark}:
            old.unlink(missing_ok=True)

    async def _load(self, mark: Path) -> None:
        # The connections that count requests are silent between two readings.
        text = f"global\n  stats socket unix@{mark.name} mode 600 level admin\n  stats timeout 5m\n"
        # Writing in place needs no room, so an HAProxy that ends on a full disk can start again.
        with os.fdopen(os.open(self._folder / _MARK, os.O_WRONLY | os.O_CREAT, 0o644), "w") as file:
            file.write(text)
            file.truncate()
        if self.running() and self._is_in_folder():
            await self._reload(mark)
            return
        await self.stop()
        # Inside the folder, whose path may be too long for a socket.
        command = (PROGRAM, "-W", "-D", "-f", self._config, "-f", _MARK, "-p", "haproxy.pid")
        starting = asyncio.ensure_future(run_tool("", "env", f"--chdir={self._folder}", *command, package=PROGRAM))
        try:
            await asyncio.shield(starting)
        except asyncio.CancelledError:
            # Whoever stops it next must find its pid.
            await asyncio.gather(starting, return_exceptions=True)
            raise
        for _ in range(_TIMEOUT_POLLS):
            if self.running():
                return
            await asyncio.sleep(_POLL_INTERVAL)
        raise RoutingError("haproxy ended right after its start")

    async def command(self, commands: Sequence[str]) -> None:
        """Send commands to the runtime API of the configuration that was last loaded.

        Raises:
            RoutingError: when it does not answer, or refuses a command.
        """
        for line in _lines(commands):
            try:
                async with asyncio.timeout(_COMMAND_TIMEOUT):
                    answer = await self._ask(line)
            except OSError as error:
                raise RoutingError(f"haproxy's runtime API does not answer: {error!r}") from error
            if not all(map(_DONE.match, filter(str.strip, answer.splitlines()))):
                raise RoutingError(f"haproxy's runtime API answers: {' '.join(answer.split())[:200]}")

    def adopt(self) -> None:
        """Find the socket of the HAProxy that an earlier agent has left running. This blocks."""
        # There are two if that agent has ended during a reload.
        newest = max(self._folder.glob("*.sock"), key=lambda path: path.stat().st_mtime_ns, default=None)
        self.socket = "" if newest is None else newest.name

    async def connect(
        self, name: str, *, limit: int = _MAX_ANSWER_BYTES
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a connection to the runtime API at a `socket`. It buffers about `limit` bytes.

        Raises:
            OSError: when it is not there.
        """
        folder = os.open(self._folder, linux.O_PATH | os.O_DIRECTORY)
        try:
            return await asyncio.open_unix_connection(f"/proc/self/fd/{folder}/{name}", limit=limit)
        finally:
            os.close(folder)

    async def _ask(self, line: str) -> str:
        reader, writer = await self.connect(self.socket)
        with contextlib.closing(writer):
            send(writer, f"{line}\n".encode())
            return (await reader.read()).decode(errors="replace")

    async def stop(self) -> None:
        """End it, if it runs, and any worker that has outlived its main process.

        Raises:
            RoutingError: when it does not end.
        """
        for step in range(_END_POLLS):
            if self._pid() is None:
                break
            self._repeat(signal.SIGTERM, step)
            await asyncio.sleep(_POLL_INTERVAL)
        await self.kill()

    async def kill(self) -> None:
        """End all its processes at once.

        Raises:
            RoutingError: when they do not end.
        """
        if not await asyncio.to_thread(self._daemon.kill):
            raise RoutingError("haproxy does not end, even with SIGKILL")

    def kill_if_idle(self, worker: int) -> None:
        """End a worker that does not answer, unless it only lacks a processor. This blocks."""
        if not processes.is_runnable([worker]):
            self._daemon.kill(only=worker)

    def bound_replaced_workers(self) -> None:
        """End the oldest replaced workers until the others fit into their share of the memory. This blocks.

        The one that was replaced last always stays, because it has the requests that are under way.
        """
        main, left = self._pid(), _REPLACED_SHARE * os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
        workers = (
            process for process in map(processes.read, self._daemon.pids()) if process and process.parent == main
        )
        for age, worker in enumerate(sorted(workers, key=lambda process: process.started, reverse=True)[1:]):
            left -= processes.own_memory(worker.pid)
            if age and left < 0:
                log.warning("HAProxy's replaced worker %d is ended with its connections, to free memory", worker.pid)
                self._daemon.kill(only=worker.pid)

    async def _reload(self, mark: Path) -> None:
        for step in range(_TIMEOUT_POLLS):
            if mark.exists():  # noqa: ASYNC240 - the folder's entries are cached
                return
            if step % _RESIGNAL_POLLS == 0 and not self.running() and not await asyncio.to_thread(self._daemon.pids):
                raise RoutingError("haproxy has ended during a reload")
            self._repeat(signal.SIGUSR2, step)
            await asyncio.sleep(_POLL_INTERVAL)
        raise RoutingError(f"haproxy has not obeyed SIGUSR2 within {_TIMEOUT_POLLS * _POLL_INTERVAL:.0f} s")

    def _repeat(self, number: signal.Signals, step: int) -> None:
        """HAProxy ignores signals while it finishes a reload, so they are repeated."""
        if step % _RESIGNAL_POLLS == 0 and (pid := self._pid()) is not None:
            with contextlib.suppress(ProcessLookupError):
                # Nobody notices a main process that was stopped until it has to obey.
                os.kill(pid, signal.SIGCONT)
                os.kill(pid, number)

    def _is_in_folder(self) -> bool:
        """Whether the main process can reload: it could not once its folder has been removed and made again."""
        try:
            return Path(f"/proc/{self._number}/cwd").samefile(self._folder)
        except OSError:
            return False

    def _pid(self, *arguments: str) -> int | None:
        """The process in the pid file, if it has our configuration and these arguments: numbers are reused."""
        # The file is missing for a moment during each reload; the number stays.
        with contextlib.suppress(OSError, ValueError):
            self._number = int((self._folder / "haproxy.pid").read_text())
        pid = self._number
        try:
            words = Path(f"/proc/{pid}/cmdline").read_text(encoding="utf-8").split("\0")
            # It executes itself again after each load, and has no arguments for that moment.
            executing = words == [""] and Path(f"/proc/{pid}/cwd").samefile(self._folder)
        except (OSError, ValueError):
            return None
        return pid if executing or {self._config, *arguments} <= set(words) else None
