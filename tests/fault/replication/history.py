"""The clients that commit to a workload on the volume, and what they must find there afterwards."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import NamedTuple, Protocol

# The uid of a workload's processes, and the port of its server.
USER = 999
PORT = 5432


class Session(Protocol):
    """A connection to a workload's server. Failures are OSError."""

    async def begin(self, client: int) -> str:
        """Greet the server; returns when it started."""

    async def commit(self, number: int) -> None:
        """Return once the server says that the number is durable."""

    async def committed(self) -> set[int]:
        """The numbers that the server has."""


class Workload(Protocol):
    """A server that keeps numbers in /data."""

    size: str
    # The clients for each node, and the mean seconds between two commits of a client.
    clients: int
    pause: float
    start_script: str

    def install(self, root: Path) -> None:
        """Put its files into the machines' root."""

    def session(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Session:
        """The session on a new connection."""


class Commit(NamedTuple):
    id: int
    # The node, and when its server started.
    server: tuple[str, str]
    sent: float
    acknowledged: float


class History:
    """Every commit that was acknowledged."""

    def __init__(self, workload: Workload) -> None:
        self.workload = workload
        self.commits: list[Commit] = []
        # By node and client, when the last acknowledged commit was sent.
        self._latest: dict[tuple[str, int], float] = {}
        self._ids = itertools.count(1)

    @contextlib.asynccontextmanager
    async def _session(self, address: str) -> AsyncIterator[Session]:
        async with asyncio.timeout(3):
            reader, writer = await asyncio.open_connection(address, PORT, limit=1 << 24)
        try:
            yield self.workload.session(reader, writer)
        finally:
            writer.transport.abort()

    async def commit_on(self, node: str, address: str, client: int) -> None:
        """Commit to whatever server a node has, whether it should have one or not, until cancelled."""
        while True:
            with contextlib.suppress(OSError):
                async with self._session(address) as session:
                    started = await session.begin(client)
                    while True:
                        number, sent = next(self._ids), time.monotonic()
                        await session.commit(number)
                        self.commits.append(Commit(number, (node, started), sent, time.monotonic()))
                        self._latest[node, client] = sent
                        await asyncio.sleep(random.uniform(0, 2 * self.workload.pause))
            await asyncio.sleep(1)

    def all_commit(self, node: str, since: float) -> bool:
        """Whether each client of a node has made a commit since then, so that no client hangs."""
        return all(self._latest.get((node, client), since) > since for client in range(self.workload.clients))

    async def lost(self, address: str) -> list[int]:
        """The acknowledged commits that a server lacks."""
        expected = {commit.id for commit in self.commits}
        async with self._session(address) as session:
            await session.begin(0)
            return sorted(expected - await session.committed())


def rivals(commits: Iterable[Commit]) -> list[tuple[str, str]]:
    """Two servers of which one acknowledged a commit that was sent after the other, a later one, had acknowledged."""
    first: dict[tuple[str, str], float] = {}
    last: dict[tuple[str, str], float] = {}
    for commit in commits:
        first.setdefault(commit.server, commit.acknowledged)
        last[commit.server] = max(commit.sent, last.get(commit.server, commit.sent))
    pairs = itertools.combinations(sorted(first, key=first.__getitem__), 2)
    return next(([earlier, later] for earlier, later in pairs if last[earlier] > first[later]), [])
