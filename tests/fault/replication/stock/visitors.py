"""Visitors outside the machines, who commit rows through the site. Each acknowledged commit is appended to a file."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
import random
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from node.network.linux.netlink import in_namespace
from tests.fault.replication.history import Commit
from tests.vm.clock import Clock
from tests.vm.cluster import Member

# In the machines' seconds: a visitor's mean pause, and how long it waits for an answer before it sends another request.
_PAUSE = 0.5
_PATIENCE = 2.0


class _Connection(http.client.HTTPConnection):
    """A connection to the Ingress proxy of one machine."""

    def __init__(self, member: Member) -> None:
        super().__init__("site.test")
        self._member = member

    def connect(self) -> None:
        with self._member.network.open() as namespace:
            self.sock = in_namespace(namespace.fileno(), socket.socket)
        self.sock.settimeout(self._member.timeout)
        self.sock.connect((self._member.address, 80))

    def ask(self, method: str, path: str) -> str | None:
        """The body of the answer, if the request has succeeded."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            self.request(method, path)
            response = self.getresponse()
            body = response.read().decode()
            if response.status == 200:
                return body
        self.close()
        return None


class Visitors:
    """There is one for each machine, so that a server that is cut off from the others still gets requests."""

    def __init__(self, members: list[Member], clock: Clock, file: Path) -> None:
        self._members, self._clock, self._file = members, clock, file
        rows = map(json.loads, file.read_text().splitlines() if file.exists() else ())
        self.commits = [Commit(number, tuple(server), *times) for number, server, *times in rows]
        # By machine, when its visitor has sent the last commit that was acknowledged.
        self.latest = dict.fromkeys((member.host_name for member in members), 0.0)
        # A row of an earlier process may have been committed without an acknowledgement.
        self._numbers = itertools.count(time.time_ns() // 1000)

    @contextlib.contextmanager
    def visiting(self) -> Iterator[None]:
        done = threading.Event()
        for member in self._members:
            threading.Thread(target=self._visit, args=(member, done), daemon=True).start()
        try:
            yield
        finally:
            done.set()

    def _visit(self, member: Member, done: threading.Event) -> None:
        connection = _Connection(member)
        while not done.is_set():
            answered = threading.Event()
            threading.Thread(target=self._commit, args=(member, connection, answered), daemon=True).start()
            if not self._clock.wait(_PATIENCE, answered.is_set):
                # That request stays open, because a deposed server might still acknowledge it.
                connection = _Connection(member)
            self._clock.wait(random.uniform(0, 2 * _PAUSE))

    def _commit(self, member: Member, connection: _Connection, answered: threading.Event) -> None:
        number, sent = next(self._numbers), self._clock.now()
        if body := connection.ask("POST", f"/{number}"):
            node, started = body.splitlines()
            commit = Commit(number, (node, started), sent, self._clock.now())
            with self._file.open("a") as file:
                file.write(f"{json.dumps(commit)}\n")
            self.commits.append(commit)
            self.latest[member.host_name] = max(sent, self.latest[member.host_name])
        answered.set()

    def lost(self) -> list[Commit] | None:
        """The acknowledged commits that the database lacks, or None if the site does not answer."""
        expected = list(self.commits)
        with contextlib.closing(_Connection(self._members[0])) as connection:
            body = connection.ask("GET", "/")
        if body is None:
            return None
        present = set(map(int, body.split()))
        return [commit for commit in expected if commit.id not in present]
