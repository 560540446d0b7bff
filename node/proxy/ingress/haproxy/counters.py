"""Counts the requests of each site. Reads HAProxy's statistics through its runtime API.

A reload starts a new worker at zero, while the old one finishes its requests. So each worker has a connection from
here, which keeps it alive until its last request is counted. The same holds for its access log. That connection is
also the only way to give an old worker a command.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from kybern.sites import Counts, Site, total
from node.proxy.ingress.haproxy.log_pump import LogPump
from node.proxy.ingress.haproxy.process import Haproxy, send

log = logging.getLogger(__name__)

# Seconds between looks at the workers that nobody has asked for: usually, and while an old worker waits to end.
_INTERVAL = 60.0
_STOPPING_INTERVAL = 1.0
# Seconds after which a silent worker is given up, and for which a caller waits for new counts.
_ANSWER_TIMEOUT = 30.0
_REFRESH_TIMEOUT = 1.0
_PROMPT = b"\n> "
_CLASSES = ("hrsp_1xx", "hrsp_other", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx", "hrsp_5xx")
_FAILURES = (OSError, EOFError, ValueError, LookupError, asyncio.LimitOverrunError)


def parse_statistics(text: str) -> Iterator[tuple[str, Counts, float]]:
    """Each backend of `show stat`, with its counts and its mean response time in seconds.

    Raises:
        ValueError: when the text is something else.
    """
    header, *rows = text.strip().removeprefix("# ").splitlines() or [""]
    columns = [header.split(",").index(name) for name in (*_CLASSES, "rtime")]
    for row in rows:
        cells = row.split(",", max(columns) + 1)
        informational, other, *classes, milliseconds = (int(cells[column] or 0) for column in columns)
        yield cells[0], Counts(informational + other, *classes), milliseconds / 1000


@dataclass
class _Worker:
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    # The socket of its configuration.
    socket: str
    # By backend: its site, and its counts at the last reading.
    sites: Mapping[str, Site]
    counted: dict[str, Counts] = field(default_factory=dict)
    stopping: bool = False
    # What it is to be told at the next reading.
    commands: list[str] = field(default_factory=list)
    # How many connections it had at the last reading since it began to stop.
    connections: str = ""
    # The connection on which its access log comes, if it has one.
    log: asyncio.StreamWriter | None = None

    async def ask(self, command: str) -> str:
        async with asyncio.timeout(_ANSWER_TIMEOUT):
            send(self.writer, f"{command}\n".encode())
            return (await self.reader.readuntil(_PROMPT)).removesuffix(_PROMPT).decode(errors="replace")

    async def info(self) -> dict[str, str]:
        return dict(line.partition(": ")[::2] for line in (await self.ask("show info")).splitlines())

    async def added(self) -> list[tuple[Site, Counts]]:
        """The requests that have ended since the last call."""
        text = await self.ask("show stat -1 2 -1")
        added = []
        for backend, counts, mean in await asyncio.to_thread(list, parse_statistics(text)):
            if backend in self.sites and counts != (earlier := self.counted.get(backend, Counts())):
                new, self.counted[backend] = counts.since(earlier), counts
                added.append((self.sites[backend], new._replace(seconds=new.requests * mean)))
        return added


class RequestCounters:
    """The requests of each site since this was made. Run it in a task."""

    def __init__(self, haproxy: Haproxy, pump: LogPump) -> None:
        self._pump = pump
        self._has_log = False
        self._haproxy = haproxy
        # Tells readers when the counts have begun anew.
        self.epoch = secrets.token_hex(8)
        self.totals: dict[Site, Counts] = {}
        # By pid.
        self._workers: dict[str, _Worker] = {}
        # The pid and the counts of the worker that was given up last. If it answers again, nothing counts twice.
        self._lost: tuple[str, dict[str, Counts]] = ("", {})
        # The socket of the configuration that was loaded last, and its sites by backend.
        self._socket = ""
        self._sites: Mapping[str, Site] = {}
        self._connecting = asyncio.Lock()
        self._wake = asyncio.Event()
        self._waiting: list[asyncio.Event] = []

    async def follow(self, sites: Mapping[str, Site], *, has_log: bool, inherited: bool = False) -> None:
        """Count in the worker that was started last, whose backends have these sites.

        An `inherited` worker was started by an earlier agent, which has reported its requests so far.
        """
        self._socket, self._sites, self._has_log = self._haproxy.socket, sites, has_log
        self.totals = dict.fromkeys(sites.values(), Counts()) | self.totals
        await self._connect(inherited=inherited)
        self._wake.set()

    def follow_sites(self, sites: Mapping[str, Site]) -> None:
        """The backends of the worker that was started last have these sites from now on."""
        self._sites = sites
        self.totals = dict.fromkeys(sites.values(), Counts()) | self.totals
        for worker in self._workers.values():
            if worker.socket == self._socket:
                worker.sites = sites
        self._wake.set()

    @property
    def has_replaced_worker(self) -> bool:
        """Whether a worker of an earlier configuration still had connections when it was last read."""
        return any(worker.socket != self._socket for worker in self._workers.values())

    def tell_replaced(self, commands: Sequence[str]) -> None:
        """Have commands sent to the workers of earlier configurations. Nobody waits for one that hangs."""
        for worker in self._workers.values():
            if commands and worker.socket != self._socket:
                worker.commands += commands
                self._wake.set()

    async def refresh(self) -> None:
        """Bring `totals` up to date, unless HAProxy is slow to answer."""
        done = asyncio.Event()
        self._waiting.append(done)
        self._wake.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_REFRESH_TIMEOUT):
                await done.wait()

    async def run(self) -> None:
        """Read the workers until cancelled."""
        try:
            while True:
                self._wake.clear()
                waiting, self._waiting = self._waiting, []
                await self._read_all(asked=bool(waiting))
                for done in waiting:
                    done.set()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_STOPPING_INTERVAL if len(self._workers) > 1 else _INTERVAL):
                        await self._wake.wait()
        finally:
            while self._workers:
                self._workers.popitem()[1].writer.close()

    async def _read_all(self, *, asked: bool) -> None:
        for pid in list(self._workers):
            await self._read(pid, asked=asked)
        # A signal that was repeated, or somebody's own reload, has started a worker that `follow` has not seen.
        if all(worker.stopping for worker in self._workers.values()):
            await self._connect(inherited=False)
        served = {
            site for sites in (self._sites, *(w.sites for w in self._workers.values())) for site in sites.values()
        }
        self.totals = {site: counts for site, counts in self.totals.items() if site in served}

    async def _read(self, pid: str, *, asked: bool) -> None:
        worker = self._workers[pid]
        try:
            while worker.commands:
                await worker.ask(worker.commands.pop(0))
            # In this order, the statistics of a worker without connections are its last.
            info = await worker.info()
            worker.stopping = info["Stopping"] != "0"
            # Statistics have a row for every backend, and an old worker may keep a WebSocket for an hour.
            if asked or (worker.stopping and worker.connections != info["CurrConns"]):
                for site, counts in await worker.added():
                    self.totals[site] = total([self.totals.get(site, Counts()), counts])
                worker.connections = info["CurrConns"] if worker.stopping else ""
            if not worker.stopping and worker.log is not None and worker.log.is_closing():
                worker.log = await self._pump.attach(self._socket, with_past=False)
            if not worker.stopping or info["CurrConns"] != "0":
                return
        except _FAILURES as error:
            log.info("HAProxy's worker %s does not answer, so its last requests are not counted: %r", pid, error)
            self._lost = pid, worker.counted
            if isinstance(error, TimeoutError) and worker.socket != self._socket:
                # It may hang since before the reload. Then it still listens, and gets a share of the connections.
                await asyncio.to_thread(self._haproxy.kill_if_idle, int(pid))
        if worker.log is not None and not worker.log.is_closing():
            # A newline should end the stream too, but HAProxy 2.6 then keeps it, and the worker, for good.
            with contextlib.suppress(OSError):
                worker.log.write_eof()
        self._workers.pop(pid).writer.close()

    async def _connect(self, *, inherited: bool) -> None:
        async with self._connecting:
            socket, sites, has_log = self._socket, self._sites, self._has_log
            if not socket:
                return
            try:
                with contextlib.ExitStack() as closing:
                    worker = _Worker(*await self._haproxy.connect(socket), socket, sites)
                    closing.callback(worker.writer.close)
                    await worker.ask("prompt")
                    if (pid := (await worker.info())["Pid"]) in self._workers:
                        return
                    if inherited:
                        await worker.added()
                    elif pid == self._lost[0]:
                        worker.counted = self._lost[1]
                    if has_log:
                        worker.log = await self._pump.attach(socket, with_past=pid != self._lost[0])
                    self._workers[pid] = worker
                    closing.pop_all()
            except _FAILURES as error:
                log.debug("cannot count in HAProxy's newest worker: %r", error)
