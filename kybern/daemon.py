"""Shared daemon lifecycle: startup, readiness, graceful shutdown and one-line errors.

A daemon's `main` parses its arguments, loads its configuration and hands its coroutine to `run`.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import gc
import logging
import math
import os
import resource
import signal
import socket
import ssl
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from kybern import clock_jumps, command
from kybern.clock import SystemClock
from kybern.process import logs, stalls
from kybern.tasks import spawn, spawn_supervised

log = logging.getLogger(__name__)

# gRPC logs every failed handshake to standard error, in its own format and without naming the client. It reads this
# variable on import, so each daemon's main module imports this module first.
# Set it to INFO to get those lines.
os.environ.setdefault("GRPC_VERBOSITY", "ERROR")

# sysexits.h: EX_CONFIG. systemd units do not restart on it (RestartPreventExitStatus): nothing changes by trying again.
EXIT_CONFIG = 78
EXIT_FAILURE = 1
# Seconds after which a daemon that is waiting for its peers reports that it has started.
_WAITING_NOTICE_DELAY = 5.0
# CPU seconds from which a full collection counts as long, and seconds after which frozen objects are walked again.
_LONG_COLLECTION = 0.02
_THAW_INTERVAL = 86_400.0
# Errors that say that a configured path is wrong. All others tell of the machine's state, which changes.
_WRONG_PATH_ERRNOS = frozenset(
    {errno.ENOENT, errno.ENOTDIR, errno.EISDIR, errno.EEXIST, errno.ELOOP, errno.ENAMETOOLONG}
)
_FULL_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EMFILE, errno.ENFILE})


class StartupError(Exception):
    """A startup failure that the operator can fix. Printed in one line, without a traceback.

    The message says what is wrong and what to do. `retry` says whether a restart may help (a port in use) or not (a
    certificate from another cluster).
    """

    def __init__(self, message: str, *, retry: bool = False) -> None:
        super().__init__(message)
        self._retry = retry

    @property
    def retry(self) -> bool:
        """Whether a restart may help. It always may if the cause is a lack of memory, or a failure of a disk."""
        cause = self.__cause__
        if isinstance(cause, OSError) and not isinstance(cause, ssl.SSLError):
            return self._retry or cause.errno not in _WRONG_PATH_ERRNOS
        return self._retry or isinstance(cause, MemoryError)


def notify(state: str) -> None:
    """Tell systemd a state such as `READY=1` (sd_notify(3)); nothing happens when systemd did not start us."""
    path = os.environ.get("NOTIFY_SOCKET")
    if not path:
        return
    address = "\0" + path[1:] if path.startswith("@") else path
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_CLOEXEC) as sock:
        sock.sendto(state.encode(), address)


def host_is_shutting_down() -> bool:
    """Whether systemd is shutting the host down; without systemd it never is."""
    # systemd is busy at a shutdown, and without its answer the pods miss their preStop hooks. A unit has 30 s to stop.
    return _systemctl("is-system-running", timeout=15) == ["stopping"]


def unit_is_restarting(unit: str) -> bool:
    """Whether systemd is stopping a unit in order to start it again."""
    return "restart" in _systemctl("list-jobs", "--no-legend", unit)


def unit_is_stopping(unit: str) -> bool:
    """Whether systemd is stopping a unit that is to stay stopped."""
    return "stop" in _systemctl("list-jobs", "--no-legend", unit)


def _systemctl(*arguments: str, timeout: float = 5) -> list[str]:
    try:
        return command.run(["systemctl", *arguments], timeout=timeout, check=False).stdout.split()
    except command.CommandError as error:
        if error.errno != errno.ENOENT:
            log.warning("systemd does not say why this daemon is stopped: %s", error)
        return []


class Daemon:
    """Gives a daemon's coroutine its stop signal and a way to report readiness."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.stopping = asyncio.Event()
        self._ready_file = os.environ.get("KYBERN_READY_FILE")

    def ready(self, status: str = "") -> None:
        """Report readiness to systemd, and through a file where there is no systemd (the lab)."""
        notify(f"READY=1\nSTATUS={status}")
        if self._ready_file:
            Path(self._ready_file).write_text(status or "ready", encoding="utf-8")
        log.info("ready %s", status)

    @contextlib.asynccontextmanager
    async def waiting(self, dependency: str) -> AsyncIterator[None]:
        """Wait for peers; after a few seconds, log what is awaited and let systemd continue.

        `systemctl start` on the first of three masters would otherwise hang until a second one is started.
        """

        async def report_waiting() -> None:
            await asyncio.sleep(_WAITING_NOTICE_DELAY)
            notify(f"READY=1\nSTATUS=waits for {dependency}")
            log.warning("not ready yet: waits for %s", dependency)

        task = spawn(report_waiting(), name="waiting")
        try:
            yield
        finally:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def stop(self) -> None:
        """Ask the daemon to shut down gracefully."""
        self.stopping.set()

    async def run_until_stopped(self) -> None:
        """Wait for SIGTERM or `stop`, and feed systemd's watchdog from the loop meanwhile.

        The loop itself feeds it: a loop that hangs for the unit's WatchdogSec is a daemon that must be restarted.
        Shorter stalls are logged.
        """
        # At the usual half of WatchdogSec, a stall of the other half could already end the daemon.
        interval = int(os.environ.get("WATCHDOG_USEC", "0")) / 1e6 / 6 or None
        with stalls.monitored():
            while not self.stopping.is_set():
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(interval):
                        await self.stopping.wait()
                notify("WATCHDOG=1")
        notify("STOPPING=1")


def tune_gc() -> None:
    """Make the cycle collector run less often; call it once everything is imported.

    Caches hold many objects and no cycles. With Python's thresholds, walking them takes a fifth of a busy master's CPU.
    """
    gc.freeze()
    # Above what some hundred requests in flight hold, so that their objects are freed before they are ever walked.
    # The other two are 0, so that no collection has to walk much more than the last one.
    gc.set_threshold(20_000, 0, 0)
    gc.callbacks.append(_long_collections.observe)


class _LongCollections:
    """Freezes what has survived a long collection, so that pauses stay short however large the heap grows.

    A master with 5,000 nodes holds millions of objects, and walking all would outlast its leader's Lease. Frozen
    objects are still freed by reference counting; only cycles among them stay, until `thaw_gc` or the next day.
    """

    def __init__(self) -> None:
        self._began = 0.0
        # When frozen objects are walked again; never while nothing has been frozen here.
        self.thaw_at = math.inf

    def observe(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] < 2:
            return
        if phase == "start":
            if time.monotonic() >= self.thaw_at:
                self.thaw_at = math.inf
                gc.unfreeze()
            self._began = time.thread_time()
        elif time.thread_time() - self._began > _LONG_COLLECTION:
            gc.freeze()
            self.thaw_at = min(self.thaw_at, time.monotonic() + _THAW_INTERVAL)


_long_collections = _LongCollections()


def thaw_gc() -> None:
    """Let the next full collection walk frozen objects too; call it when a large structure with cycles is dropped."""
    if _long_collections.thaw_at < math.inf:
        _long_collections.thaw_at = 0.0


def run(name: str, main: Callable[[Daemon], Awaitable[None]], *, log_level: str, log_format: logs.LogFormat) -> int:
    """Run a daemon's coroutine on uvloop until it returns; the result is the process's exit code."""
    # Commands import this module too, also where there is no uvloop.
    from kybern.process import decoding, late_imports, memory  # noqa: PLC0415
    from kybern.process.event_loop import EventLoop  # noqa: PLC0415

    late_imports.pin()
    decoding.guard_msgspec()
    memory.use_one_arena()
    journal = "JOURNAL_STREAM" in os.environ
    logs.setup(log_level, log_format, journal=journal)
    _raise_nofile_limit()

    async def supervise() -> None:
        daemon = Daemon(name)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, daemon.stop)
        watching = spawn(clock_jumps.watch(SystemClock()), name="clock-jumps")
        tidying = spawn_supervised(memory.keep_tidy, name="tidying memory")
        try:
            await main(daemon)
        finally:
            watching.cancel()
            tidying.cancel()

    try:
        with asyncio.Runner(loop_factory=EventLoop) as runner:
            runner.run(supervise())
    except StartupError as error:
        return fail(name, error)
    except BaseExceptionGroup as group:
        startup, other_errors = group.split(StartupError)
        if startup is not None and other_errors is None:
            return fail(name, _first_error(startup))
        log.critical("%s ends because of an error that it does not know how to survive", name, exc_info=group)
        return EXIT_FAILURE
    except Exception:
        log.critical("%s ends because of an error that it does not know how to survive", name, exc_info=True)
        return EXIT_FAILURE
    return 0


def _raise_nofile_limit() -> None:
    """Raise the limit on open files from 1,024 to the hard limit.

    The soft limit is that low for the sake of programs that use select(2), as Go's runtime knows too. A store whose
    clients have taken all would find none for the next segment of its log.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))


def fail(name: str, error: StartupError) -> int:
    """Print a startup error in one line and return its exit code."""
    print(f"{name}: {' '.join(str(error).split())}", file=sys.stderr, flush=True)
    return EXIT_FAILURE if error.retry else EXIT_CONFIG


def require_root(action: str) -> None:
    """Refuse to go on without root.

    Raises:
        StartupError: when the effective user is not root.
    """
    if os.geteuid() != 0:
        raise StartupError(f"{action} needs root: run it with sudo, or as the systemd unit does")


def runtime_dir() -> Path:
    """The folder for what must last as long as the daemon, such as sockets.

    Not the one for temporary files, where systemd-tmpfiles removes what is old, unless a user has no other.
    """
    folders = (os.environ.get("RUNTIME_DIRECTORY", ""), "/run", os.environ.get("XDG_RUNTIME_DIR", ""))
    return Path(next((folder for folder in folders if os.access(folder, os.W_OK)), None) or tempfile.gettempdir())


def lock_data_dir(folder: Path, name: str = "lock") -> int:
    """Lock a data directory, creating it if needed, until the returned descriptor is closed.

    The lock is on the file `name` in it.

    Raises:
        StartupError: when another process has it, or the directory cannot be used.
    """
    file = folder / name
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(file, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise data_dir_error(folder, error) from error
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        os.close(descriptor)
        text = f"another process uses the data directory {folder}: stop it first (`fuser {file}` shows which)"
        raise StartupError(text, retry=True) from error
    except OSError as error:
        os.close(descriptor)
        raise data_dir_error(folder, error) from error
    return descriptor


def data_dir_error(folder: Path, error: OSError) -> StartupError:
    """The error for an unusable data directory. A disk may be full, or not mounted yet."""
    text = f"cannot use the data directory {folder}: {error.strerror or error}"
    if error.filename is not None and Path(os.fsdecode(error.filename)) != folder:
        text += f" ({os.fsdecode(error.filename)})"
    if error.errno not in _FULL_ERRNOS:
        # A link to a disk that is not mounted leads nowhere, and is in the way of making the folder.
        return StartupError(text, retry=error.errno in (errno.ENOENT, errno.EEXIST) and not folder.exists())
    remedy = "room there" if error.errno in (errno.ENOSPC, errno.EDQUOT) else "room for more open files (ulimit -n)"
    return StartupError(f"{text}; make {remedy}: nothing is lost, and the next start goes on", retry=True)


def _first_error(group: BaseExceptionGroup[StartupError]) -> StartupError:
    for error in group.exceptions:
        return _first_error(error) if isinstance(error, BaseExceptionGroup) else error
    raise AssertionError("an exception group is never empty")
