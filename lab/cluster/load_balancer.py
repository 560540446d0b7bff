"""A small TCP load balancer: one address for all masters.

It passes TLS through, so it only needs the administrator's key, to poll each master's `/readyz`. A TCP check would not
do: the kernel accepts connections for a stopped process, and a partitioned host is silent. Connections to an
unresponsive master are closed, or long-lived clients (kubectl, informers) would hang for minutes.

    python -m lab.cluster.load_balancer CONFIG.json
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

import aiohttp
import msgspec

from kybern import daemon
from kybern.daemon import Daemon, StartupError
from kybern.process import logs
from kybern.tasks import spawn
from kybern.tls_client import context_trusting

log = logging.getLogger(__name__)

PROBE_INTERVAL = 0.5
PROBE_TIMEOUT = 1.5
# One late answer on a busy machine is not the loss of a master.
FAILURE_THRESHOLD = 2


class Config(msgspec.Struct, frozen=True):
    """The balancer listens on `ports` at `address` and forwards to the same ports of the backends."""

    address: str
    ports: list[int]
    # Masters' names and addresses.
    backends: dict[str, str]
    # The port that `/readyz` is asked on.
    probe_port: int
    ca: Path
    cert: Path
    key: Path


@dataclass
class Backend:
    """One master's health. `observe` is the only way to change it."""

    name: str
    serving: bool = False
    failures: int = 0

    def observe(self, *, answered: bool) -> bool:
        """Record a probe result; returns whether `serving` changed."""
        before = self.serving
        self.failures = 0 if answered else self.failures + 1
        if answered:
            self.serving = True
        elif self.failures >= FAILURE_THRESHOLD:
            self.serving = False
        return before != self.serving


def order(backends: Sequence[Backend], load: Mapping[str, int]) -> list[Backend]:
    """Order backends for a new connection: healthy ones first, least loaded first.

    Unhealthy ones follow: a probe may be wrong, and a master's error tells a client more than a refused connection.
    """
    return sorted(backends, key=lambda b: (not b.serving, b.failures, load.get(b.name, 0)))


@dataclass
class _Connections:
    """Open connections by backend."""

    open: dict[str, set[asyncio.Task[None]]] = field(default_factory=dict)

    def load(self) -> dict[str, int]:
        return {name: len(tasks) for name, tasks in self.open.items()}

    def end(self, name: str) -> None:
        for task in self.open.get(name, set()):
            task.cancel()


class Balancer:
    """Probes backends and forwards connections until cancelled."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self.backends = [Backend(name) for name in config.backends]
        self._connections = _Connections()
        self._context = context_trusting(config.ca.read_text())
        self._context.load_cert_chain(config.cert, config.key)

    async def run(self, daemon: Daemon) -> None:
        """Serve until the daemon stops.

        Raises:
            StartupError: when a port cannot be listened on.
        """
        async with contextlib.AsyncExitStack() as stack:
            for port in self._config.ports:
                await stack.enter_async_context(await self._listen(port))
            probes = [spawn(self._watch(backend), name="probe") for backend in self.backends]
            daemon.ready(f"{self._config.address}:{self._config.ports}")
            await daemon.run_until_stopped()
            for task in (*probes, *(t for tasks in self._connections.open.values() for t in tasks)):
                task.cancel()
            await asyncio.gather(*probes, return_exceptions=True)

    async def _listen(self, port: int) -> asyncio.Server:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.suppress(asyncio.CancelledError):
                await self._serve(port, reader, writer)

        try:
            return await asyncio.start_server(serve, self._config.address, port)
        except OSError as error:
            raise StartupError(f"cannot listen on {self._config.address}:{port}: {error.strerror}") from error

    async def _watch(self, backend: Backend) -> None:
        # The session keeps its connection: a TLS handshake for each probe would take 5 % of a core.
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(PROBE_TIMEOUT)) as session:
            while True:
                if backend.observe(answered=await self._answers(session, backend)):
                    log.info("%s %s", backend.name, "serves" if backend.serving else "does not serve")
                    if not backend.serving and any(b.serving for b in self.backends):
                        self._connections.end(backend.name)
                await asyncio.sleep(PROBE_INTERVAL)

    async def _answers(self, session: aiohttp.ClientSession, backend: Backend) -> bool:
        url = f"https://{self._config.backends[backend.name]}:{self._config.probe_port}/readyz"
        try:
            async with session.get(url, ssl=self._context, server_hostname="kubernetes") as response:
                await response.read()
        except (aiohttp.ClientError, TimeoutError):
            return False
        return response.status == HTTPStatus.OK

    async def _serve(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            for backend in order(self.backends, self._connections.load()):
                try:
                    async with asyncio.timeout(PROBE_TIMEOUT):
                        upstream = await asyncio.open_connection(self._config.backends[backend.name], port)
                except (OSError, TimeoutError):
                    continue
                await self._join(backend.name, (reader, writer), upstream)
                return
        finally:
            writer.transport.abort()

    async def _join(
        self,
        name: str,
        client: tuple[asyncio.StreamReader, asyncio.StreamWriter],
        upstream: tuple[asyncio.StreamReader, asyncio.StreamWriter],
    ) -> None:
        """Copy data both ways until the connection ends or the backend is dropped."""
        tasks = {
            asyncio.create_task(_copy(client[0], upstream[1])),
            asyncio.create_task(_copy(upstream[0], client[1])),
        }
        open_connections = self._connections.open.setdefault(name, set())
        open_connections |= tasks
        try:
            # A half-closed side may still read, so wait for both unless one was aborted.
            await asyncio.gather(*tasks, return_exceptions=False)
        except (OSError, asyncio.CancelledError):
            for task in tasks:
                task.cancel()
        finally:
            open_connections -= tasks
            upstream[1].transport.abort()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()
    if writer.can_write_eof():
        with contextlib.suppress(OSError):
            writer.write_eof()


def main(arguments: Sequence[str] | None = None) -> int:
    """The balancer's process."""
    argv = sys.argv[1:] if arguments is None else arguments
    try:
        config = msgspec.json.decode(Path(argv[0]).read_bytes(), type=Config, dec_hook=lambda kind, v: kind(v))
    except (IndexError, OSError, msgspec.MsgspecError) as error:
        print(f"lab.load_balancer: cannot read its configuration: {error}", file=sys.stderr)
        return daemon.EXIT_CONFIG
    format_: logs.LogFormat = "text"
    return daemon.run("balancer", Balancer(config).run, log_level="info", log_format=format_)


if __name__ == "__main__":
    sys.exit(main())
