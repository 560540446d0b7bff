"""Who is alive: signs of life by node, and what their absence allows. Pure but for the memory of what was seen.

Time is this process's monotonic clock. Nobody's wall clock is compared with another's, and a leader that has just begun
gives every node a full grace period.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field

from kybern.client.coalescing import LARGE_CLUSTER_SIZE
from kybern.clock import Clock

# Nodes of a zone that are lost one after the other are given up at this rate (per second): a fault that spreads is
# slowed down.
EVICTION_RATE = 0.1
# The same while so large a part of a large zone is lost that the fault is likely to be on our side.
SECONDARY_EVICTION_RATE = 0.01
# No node is waited for longer, whatever its Lease says.
_MAX_LEASE_DURATION = 300.0
_UNHEALTHY_ZONE_THRESHOLD = 0.55
_LARGE_CLUSTER_SIZE = 50
_MIN_UNHEALTHY_NODES = 2
# The nodes of a large cluster try again within so many seconds (`kybern.client.masters`), and a master that has to
# take them all back manages at least so many a second.
_RECONNECT_DELAY, _RECONNECTS_PER_SECOND = 15.0, 50
# A large cluster is congested for so many seconds after this share of its nodes, and at least this many, missed a
# heartbeat and then sent one. Dead nodes send none, so they do not count. Silence then says little, and a node gets
# as long as kube-controller-manager gives it. Lifeguard (Dadgar et al., 2018) adapts SWIM's timeouts in a similar way.
_CONGESTION_WINDOW, _CONGESTED_SHARE, _MIN_CONGESTED_NODES = 20.0, 0.01, 10
CONGESTED_GRACE_PERIOD = 50.0


@dataclass
class NodeHealthTracker:
    """Signs of life. `grace` is the silence after which a node counts as lost, `interval` that of its renewals.

    A node whose Lease is for longer gets that long: it has other settings, as in the middle of an upgrade.
    """

    grace: float
    interval: float
    _signs: dict[str, Hashable] = field(default_factory=dict)
    _seen: dict[str, float] = field(default_factory=dict)
    # By node, where it is longer than `grace`.
    _leases: dict[str, float] = field(default_factory=dict)
    # When anybody gave a sign last, and when every node's next one is overdue.
    _latest: float = 0.0
    _overdue: float = 0.0
    # By node: when it gave its last sign, and the time between the last two. `_seen` is also moved by outages.
    _rhythm: dict[str, tuple[float, float]] = field(default_factory=dict)
    # When the leader's own Lease was seen renewed last, and how often that should happen.
    _echo: tuple[float, float] | None = None
    _wake: Callable[[str], None] = lambda _: None
    # By node: the value of `_seen` for which it was last reported as late.
    _late: dict[str, float] = field(default_factory=dict)
    # By node: since when it has been expected to reconnect, after a change of leader or an outage.
    _awaited: dict[str, float] = field(default_factory=dict)
    # By node, oldest first: when a heartbeat came late, within the congestion window.
    _delayed: OrderedDict[str, float] = field(default_factory=OrderedDict)
    _congested_until: float = 0.0

    def sign(self, node: str, sign: Hashable, now: float, lease: float = 0.0) -> bool:
        """The node's Lease (for `lease` seconds) and status say `sign`: if that is new (the result), it lives."""
        if node in self._seen and self._signs.get(node) == sign:
            return False
        first = node not in self._signs
        self._signs[node] = sign
        self._alive(node, now, lease)
        if first:
            self._awaited[node] = now
        return True

    def heard(self, node: str, now: float) -> None:
        """A heartbeat has come from a node. How long it may then be silent is still for its Lease to say."""
        if node not in self._seen:
            return
        news = self.lost(node, now) or self.all_silent(now)
        if len(self._seen) > LARGE_CLUSTER_SIZE and now - self._seen[node] >= 2 * self.interval:
            self._note_delay(node, now)
        self._alive(node, now, self._leases.get(node, 0.0))
        if news:
            self._wake(node)

    def _note_delay(self, node: str, now: float) -> None:
        self._delayed[node] = now
        self._delayed.move_to_end(node)
        while now - next(iter(self._delayed.values())) > _CONGESTION_WINDOW:
            self._delayed.popitem(last=False)
        if len(self._delayed) >= max(_MIN_CONGESTED_NODES, _CONGESTED_SHARE * len(self._seen)):
            self._congested_until = now + _CONGESTION_WINDOW

    def _congestion_time(self, node: str, now: float) -> float:
        """The seconds for which a node's silence may still be due to congestion."""
        # One that is awaited may be queued behind the others that are still coming back.
        limit = _MAX_LEASE_DURATION if node in self._awaited else CONGESTED_GRACE_PERIOD
        return max(0.0, min(self._congested_until - now, limit - self.silence(node, now)))

    def _alive(self, node: str, now: float, lease: float) -> None:
        # Judged here and not by a timer, which does not run while this process is stopped or busy.
        if now - self._latest >= self._max_gap(node):
            self.restart(now)
        first = node not in self._rhythm
        self._rhythm[node] = now, now - self._rhythm.get(node, (now, 0.0))[0]
        self._seen[node] = self._latest = now
        # Not with its first sign: while the others reconnect, its next ones may be late.
        if not self._reconnect_time(node, now):
            self._awaited.pop(node, None)
        if lease > self.grace:
            self._leases[node] = max(self.grace, min(lease, _MAX_LEASE_DURATION))
        else:
            self._leases.pop(node, None)
        # How often a node with a longer Lease renews shows only with its second sign.
        gap = self._leases[node] / 2 if first and node in self._leases else self._max_gap(node)
        self._overdue = max(self._overdue, now + gap)

    def _max_gap(self, node: str) -> float:
        """The silence after which a sign of this node is overdue.

        A longer Lease alone says nothing: a stopping or starting agent has one too. It must also renew more rarely.
        """
        usual = min(2 * self.interval, self.grace)
        if node not in self._leases:
            return usual
        return max(usual, min(1.5 * self._rhythm.get(node, (0.0, 0.0))[1], self._leases[node] / 2))

    def echo(self, now: float, period: float) -> None:
        """The leader's own renewal, due every `period`, has come back through the store and the watch.

        Nodes' renewals take the same way, so the time by which it is late does not count as their silence.
        """
        if self._echo is not None and (gap := now - self._echo[0]) > 1.5 * period:
            for node, seen in self._seen.items():
                self._seen[node] = min(now, seen + gap - period)
            if gap > self.grace:
                # Meanwhile the nodes have turned to other masters.
                self._await_all(now)
        self._echo = now, period

    def can_judge(self, now: float) -> bool:
        """Whether the leader's own renewals arrive on time, so that a node's silence is the node's."""
        return self._echo is None or now - self._echo[0] <= 1.5 * self._echo[1]

    def witnessed(self, now: float) -> bool:
        """Whether some node has just given a sign, which shows that nodes reach the masters."""
        return now - self._latest < min(2 * self.interval, self.grace)

    def forget(self, node: str) -> None:
        """The node is no more."""
        self._signs.pop(node, None)
        self._seen.pop(node, None)
        self._rhythm.pop(node, None)
        self._late.pop(node, None)
        self._awaited.pop(node, None)
        self._leases.pop(node, None)

    def patience(self, node: str) -> float:
        """The silence after which it counts as lost."""
        return self._leases.get(node, self.grace)

    def silence(self, node: str, now: float) -> float:
        """Seconds since its last sign; 0 when it is not known."""
        return now - self._seen.get(node, now)

    def lost(self, node: str, now: float) -> bool:
        """Whether it was silent for the whole grace period, and neither a reconnect nor congestion explains that."""
        silent = self.silence(node, now) >= self.patience(node)
        return silent and not self._reconnect_time(node, now) and not self._congestion_time(node, now)

    def _reconnect_time(self, node: str, now: float) -> float:
        """The seconds for which an awaited node of a large cluster is not judged yet."""
        if len(self._seen) <= LARGE_CLUSTER_SIZE or node not in self._awaited:
            return 0.0
        return max(0.0, self._awaited[node] + _RECONNECT_DELAY + len(self._seen) / _RECONNECTS_PER_SECOND - now)

    def _await_all(self, now: float) -> None:
        # One that is awaited already gets no more time, or frequent outages would keep a dead node alive.
        self._awaited = dict.fromkeys(self._seen, now) | self._awaited

    def left(self, node: str, now: float) -> float | None:
        """Seconds until it would be lost; None when it need not be looked at again before somebody says so."""
        left = max(self.patience(node) - self.silence(node, now), self._reconnect_time(node, now))
        if left > self._notice:
            return None
        # `sweep` reports a node only once, so from here on the controller must keep its timer.
        return max(left, min(self._congestion_time(node, now), self._notice))

    @property
    def _notice(self) -> float:
        """How long before its loss a node is looked at. One that is on time never gets that close."""
        return max(self.grace - 1.5 * self.interval, (self.grace - self.interval) / 2)

    async def sweep(self, clock: Clock) -> None:
        """Wake the controller for nodes that are late, until cancelled. A timer for each node would cost far more."""
        while True:
            await asyncio.sleep(self._notice / 4)
            now = clock.monotonic()
            late = now - self.grace + self._notice
            for node in [node for node, seen in self._seen.items() if seen <= late]:
                # Once: from then on the controller has a timer for it.
                if self.left(node, now) is not None and self._late.get(node) != self._seen[node]:
                    self._late[node] = self._seen[node]
                    self._wake(node)

    def attend(self, wake: Callable[[str], None]) -> None:
        """Whom to tell of a node that falls silent, or is heard again."""
        self._wake = wake

    def all_silent(self, now: float) -> bool:
        """Whether no node gave a sign lately although each should have: it is us who are cut off, or everything is."""
        return bool(self._seen) and now >= self._overdue

    def restart(self, now: float) -> None:
        """Everybody gets a full grace period: after all were silent, nobody's silence so far means anything."""
        for node in self._seen:
            self._seen[node] = now
        self._await_all(now)


def eviction_rate(total: int, lost: int, *, elsewhere: bool) -> float:
    """Nodes per second that may be given up in a zone, when so many of its nodes are not ready.

    `elsewhere` says whether another zone has a node that is: a zone that is lost as a whole moves there, and without
    any such node evicting would help nobody.
    """
    if lost >= total:
        return EVICTION_RATE if elsewhere else 0.0
    if lost > _MIN_UNHEALTHY_NODES and lost >= _UNHEALTHY_ZONE_THRESHOLD * total:
        return SECONDARY_EVICTION_RATE if total > _LARGE_CLUSTER_SIZE else 0.0
    return EVICTION_RATE


@dataclass
class EvictionRateLimiter:
    """Lets one through, then one per `1 / rate` seconds."""

    _next: float = 0.0

    def take(self, rate: float, now: float) -> float:
        """0 when one may pass now, and it is counted; otherwise the seconds to wait for (a while when none may)."""
        if rate <= 0:
            return 10.0
        if now < self._next:
            return self._next - now
        self._next = now + 1.0 / rate
        return 0.0
