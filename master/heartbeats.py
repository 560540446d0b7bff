"""Takes nodes' heartbeats in memory, on the master that runs the node controller. Writes nothing.

A heartbeat that is not accepted costs only a write: its node renews its Lease instead, which every master and every
version understands. So a master accepts one only when it is sure that the node needs no such write.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Protocol

from kybern.api.errors import StatusError
from kybern.client.coalescing import LARGE_CLUSTER_SIZE
from kybern.clock import Clock
from kybern.config.models import Cluster
from kybern.key import Key
from kybern.timing import Timing, timing

# The Lease whose holder runs the controllers.
ELECTION = Key("kube-system", "kybern-controllers")
# Seconds between two renewals of the Lease of a node whose heartbeats are accepted: a kubelet's, and longer in a
# cluster that would otherwise write more of them per second than this.
MIN_LEASE_INTERVAL, MAX_LEASE_INTERVAL, _LEASES_PER_SECOND = 10.0, 200.0, 25
# A leader whose Lease has not changed for this share of its duration has missed a renewal, and judges no node.
_OVERDUE_SHARE = 0.4
# Seconds after which no leader is expected any more: another program may be reading the nodes' Leases.
_ELECTION_TIMEOUT = 20.0


class Term(Protocol):
    """A term of leadership."""

    @property
    def remaining(self) -> float:
        """Seconds until another master may lead."""
        ...


@dataclass(frozen=True, slots=True)
class Answer:
    """The fields of `kybern.v1.HeartbeatResponse`."""

    accepted: bool
    lease_interval: float
    leader: str
    datagrams: bool = False


class Heartbeats:
    """The API server tells it of heartbeats and of the election; the leader takes the heartbeats."""

    def __init__(
        self,
        clock: Clock,
        extension: Callable[[], float] = lambda: 0.0,
        profile: Callable[[], Timing] = lambda: timing(Cluster(), 0),
    ) -> None:
        self.timing = profile
        self._clock = clock
        # What this master adds to its Lease when it leads (`leader_lease_extension`).
        self.extension = extension
        # The setting `leader_lease`, if this master is a candidate. An extended Lease is renewed as often as that one.
        self.leader_lease = math.inf
        self._overdue, self._election_timeout = 0.0, _ELECTION_TIMEOUT
        # This master's name in the election, if it takes the heartbeats whenever it leads.
        self.candidate = ""
        self._receiver: tuple[Term, Callable[[str, float], None]] | None = None
        # The holder of the election's Lease, and when that last changed in any way.
        self._holder, self._renewed = "", -math.inf

    @contextlib.contextmanager
    def receiving(self, term: Term, heard: Callable[[str, float], None]) -> Iterator[None]:
        """Within the block and the term, `heard` gets the node and the time of each heartbeat."""
        self._receiver = term, heard
        try:
            yield
        finally:
            self._receiver = None

    def election_changed(self, holder: str, duration: float) -> None:
        """The election's Lease has been written, for so many seconds."""
        # A Lease that is longer than an extension explains comes from other settings, and is renewed more rarely.
        extended = self.leader_lease < duration <= math.ceil(self.leader_lease) + self.extension() + 1
        plain = self.leader_lease if extended and self.extension() else duration
        self._overdue, self._election_timeout = _OVERDUE_SHARE * plain, _ELECTION_TIMEOUT + duration - plain
        self._holder, self._renewed = holder, self._clock.monotonic()

    def receive(self, node: str) -> bool:
        """Take a heartbeat if this master leads (the result)."""
        if self._receiver is None or self._receiver[0].remaining <= 0:
            return False
        self._receiver[1](node, self._clock.monotonic())
        return True

    def accept_datagram(self, node: str, *, fresh: bool) -> bool:
        """Take a heartbeat of a large cluster without waiting. `fresh`: whether the election is known as of lately."""
        return self.receive(node) or (fresh and self._vacant())

    async def answer(self, node: str, nodes: int, catch_up: Callable[[], Awaitable[None]]) -> Answer:
        """Take a heartbeat in a cluster of so many nodes. `catch_up` waits until the election is known as of now."""
        large = nodes > LARGE_CLUSTER_SIZE
        interval = min(max(MIN_LEASE_INTERVAL, nodes / _LEASES_PER_SECOND), MAX_LEASE_INTERVAL)
        if self.receive(node):
            return Answer(True, interval, self._holder if large else "", datagrams=large)
        # If all those nodes fell back on their Leases, the writes would delay the election that ends the fallback.
        if large and await self._electing(catch_up):
            return Answer(True, interval, "", datagrams=True)
        # The other masters' word on who leads counts only if it is current.
        return Answer(False, interval, self._holder if large and self._age() <= self._overdue else "")

    async def _electing(self, catch_up: Callable[[], Awaitable[None]]) -> bool:
        """Whether nobody judges nodes now. The next leader gives each a full grace period."""
        if not self._vacant():
            return False
        try:
            # A master that is cut off from the store sees no renewals either.
            await catch_up()
        except StatusError:
            return False
        return self._vacant()

    def _vacant(self) -> bool:
        # This master may hold the Lease and not lead yet, or no longer.
        free = self._holder in ("", self.candidate)
        return self._age() < self._election_timeout and (free or self._age() > self._overdue)

    def _age(self) -> float:
        return self._clock.monotonic() - self._renewed
