"""Starts a master's API workers on one listening socket, and replaces those that die or hang."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import socket
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import msgspec

from kybern import reasons
from kybern.api.reporting import READ_LOG
from kybern.backoff import Backoff
from kybern.config.addresses import split
from kybern.config.loading import dump
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError, runtime_dir
from kybern.findings import Finding, Severity
from kybern.problems import problems
from kybern.rpc.server import check_address
from master.rest.forwarding import Processes

log = logging.getLogger(__name__)

# A worker writes one of these to its standard output every second, and at times a line with its findings as JSON.
STARTING = b"-"
READY = b"+"
FINDINGS_INTERVAL = 10
# Seconds that a replacement may take, and within which a second failure counts as repeated.
_REPLACEMENT_TIMEOUT = 30.0
_FAILURE_MEMORY = 300.0
# Like the unit's WatchdogSec, with room for a start on a busy machine.
_WATCHDOG_TIMEOUT = 30.0
_START_TIMEOUT = 300.0
_STOP_TIMEOUT = 10.0
# Only the main process speaks to systemd.
_PRIVATE_VARIABLES = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "KYBERN_READY_FILE")


class Assignment(msgspec.Struct, frozen=True):
    """The first line of a worker's standard input. The end of that input tells it to stop."""

    # As the main process read it, so that a replacement does not pick up a file that has been edited since.
    config: str
    directory: str
    number: int
    listener: int
    # Whether others serve already, so that it should take no connection before its cache is filled.
    wait: bool


class WorkerPool:
    """`ready` is set once all workers have filled their caches."""

    def __init__(self, config: MasterConfig, listener: socket.socket, directory: Path) -> None:
        self.processes = Processes(directory, config.api_workers)
        self.ready = asyncio.Event()
        self._config = dump(config)
        self._listener = listener
        self._serving: set[int] = set()

    async def run(self) -> None:
        """Keep the workers running until cancelled, and then stop them."""
        async with asyncio.TaskGroup() as tasks:
            for number in range(self.processes.workers):
                tasks.create_task(self._keep(number), name=f"api-worker-{number}")

    async def _keep(self, number: int) -> None:
        backoff, loop, failed_at = Backoff(base=0.2, cap=30.0), asyncio.get_running_loop(), -math.inf
        while True:
            try:
                outcome = await self._run_once(number, backoff)
            except OSError as error:
                outcome = f"cannot be started: {error}"
            delay = backoff.next()
            log.error("API worker %d %s; another starts in %.1f s", number, outcome, delay)
            if loop.time() - failed_at < _FAILURE_MEMORY:
                cause = f"API worker {number} keeps ending, which breaks its connections; it {outcome}."
                problems().report(
                    Finding(reasons.API_WORKER_CRASHING, cause, READ_LOG), ttl=delay + 2 * _REPLACEMENT_TIMEOUT
                )
                problems().resolve(reasons.API_WORKER_DOWN)
            else:
                cause = f"API worker {number} {outcome}, and its replacement does not serve yet."
                problems().report(
                    Finding(reasons.API_WORKER_DOWN, cause, READ_LOG, severity=Severity.WARNING),
                    after=_REPLACEMENT_TIMEOUT,
                )
            failed_at = loop.time()
            await asyncio.sleep(delay)

    async def _run_once(self, number: int, backoff: Backoff) -> str:
        descriptor = self._listener.fileno()
        # -P: the working directory is not searched for modules.
        worker = await asyncio.create_subprocess_exec(
            sys.executable, "-P", "-m", "master.workers.main",
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, pass_fds=[descriptor],
            env={name: value for name, value in os.environ.items() if name not in _PRIVATE_VARIABLES},
        )  # fmt: skip
        assert worker.stdin is not None and worker.stdout is not None  # noqa: S101 - they are pipes
        assignment = Assignment(self._config, str(self.processes.directory), number, descriptor, bool(self._serving))
        worker.stdin.write(msgspec.json.encode(assignment) + b"\n")
        timeout, rest = _START_TIMEOUT, b""
        try:
            while signs := await _read(worker.stdout, timeout):
                rest = take_findings(rest + signs)
                if READY in signs and number not in self._serving:
                    timeout = _WATCHDOG_TIMEOUT
                    backoff.reset()
                    self._serving.add(number)
                    if len(self._serving) == self.processes.workers:
                        self.ready.set()
                        problems().resolve(reasons.API_WORKER_DOWN)
            return f"exited with {await worker.wait()}"
        except TimeoutError:
            worker.kill()
            return f"hung for {timeout:g} s and was killed"
        finally:
            self._serving.discard(number)
            worker.stdin.close()
            try:
                async with asyncio.timeout(_STOP_TIMEOUT):
                    await worker.wait()
            except TimeoutError:
                worker.kill()
                await worker.wait()


def take_findings(output: bytes) -> bytes:
    """Report a worker's findings as this master's, until it stops repeating them; returns an unfinished line."""
    *lines, rest = (line.lstrip(STARTING + READY) for line in output.split(b"\n"))
    for line in lines:
        # A worker that was started after an upgrade may be of another version.
        with contextlib.suppress(msgspec.MsgspecError):
            for finding in msgspec.json.decode(line, type=list[Finding]):
                problems().report(finding, ttl=2.5 * FINDINGS_INTERVAL)
    return rest


async def _read(stream: asyncio.StreamReader, seconds: float) -> bytes:
    async with asyncio.timeout(seconds):
        return await stream.read(4096)


@contextlib.contextmanager
def worker_pool(config: MasterConfig) -> Iterator[WorkerPool]:
    """Bind the REST port. All workers accept from this one socket, so the death of one refuses no connection.

    Raises:
        StartupError: when the address cannot be listened on.
    """
    check_address(config.rest_address)
    host, port = split(config.rest_address)
    try:
        listener = socket.create_server(
            (host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET, backlog=1024
        )
    except OSError as error:
        raise StartupError(f"cannot listen on {config.rest_address}: {error.strerror or error}", retry=True) from error
    with listener, tempfile.TemporaryDirectory(prefix="kybern-master-", dir=runtime_dir()) as directory:
        yield WorkerPool(config, listener, Path(directory))
