"""Decides which nodes are alive. A pure state machine; docs/design/liveness.md gives its rules.

Callers pass readings of a monotonic clock. All times kept here are on a stopwatch, which only runs for a moment after
each tick, and so stands still while the leader is stalled or cannot renew its leadership.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass

from kybern.config.models import Cluster
from kybern.timing import timing
from master.heartbeats import report_interval

# No node gets a longer grace period, whatever its Lease says.
MAX_GRACE_PERIOD = 300.0
# Outages and backlogs delay a node's deadline by at most so many times the grace period and the reconnect window.
MAX_EXTENSIONS = 3
# Seconds by which each node that comes back late delays the judgement of the others, who may be queued behind it.
BACKLOG_DELAY = 0.25


class State(enum.Enum):
    """What is known of a node."""

    ALIVE = enum.auto()
    # Past its deadline, but no other node has shown that the masters can be reached.
    SILENT = enum.auto()
    LOST = enum.auto()


@dataclass(slots=True)
class _Node:
    last_sign: float = -math.inf
    # The grace period that its Lease asks for, and the one that it has.
    requested: float = 0.0
    grace: float = 0.0
    # The silence after which its next sign is late.
    late_after: float = math.inf
    state: State = State.ALIVE


class Liveness:
    """The nodes of a cluster, during one term of leadership.

    `min_grace` gives the seconds for which a node may be silent after a sign, however short its Lease is.
    """

    def __init__(self, cluster: Cluster, min_grace: Callable[[str], float] = lambda _: 0.0) -> None:
        self._cluster = cluster
        self._min_grace = min_grace
        self._nodes: dict[str, _Node] = {}
        self.timing = timing(cluster, 0)
        # Whether the next sign of every node is late: it is the masters that are cut off, or everything is down.
        self.all_silent = False
        # The stopwatch, and for how long it has stood still. A term starts like the end of an outage.
        self._time, self._stopped = 0.0, math.inf
        # On the callers' clock: when the stopwatch was read last, and until when it runs.
        self._read_at = self._runs_until = 0.0
        # The last sign of any node, and when the next one of each is late.
        self._last_sign = self._all_late = 0.0
        # No grace period starts before the first of these, and none ends before the second.
        self._outage_end = self._backlog_end = 0.0
        # No deadline is earlier, so that most ticks look at no node.
        self._earliest = math.inf

    def state(self, name: str) -> State:
        """As of the last tick or sign."""
        return self._nodes[name].state if name in self._nodes else State.ALIVE

    def renewed(self, name: str, now: float, requested: float = 0.0) -> bool:
        """A node is new, or has written its status or its Lease, which asks for a grace period. See `heard`."""
        if name not in self._nodes:
            self._nodes[name] = _Node()
            self.timing = timing(self._cluster, len(self._nodes))
        self._nodes[name].requested = min(requested, MAX_GRACE_PERIOD)
        return self.heard(name, now)

    def heard(self, name: str, now: float, age: float = 0.0) -> bool:
        """A node gave a sign of life `age` seconds ago; returns whether that has changed its state."""
        self._advance(now)
        node, grace, interval = self._nodes.get(name), self.timing.grace_period, self.timing.heartbeat_interval
        if node is None or age >= grace or self._time - age < node.last_sign:
            return False
        changed, usual = node.state is not State.ALIVE, interval + 2 * report_interval(self.timing)
        silence = self._time - age - self._last_sign
        if self.all_silent or silence >= node.late_after:
            self._end_silence()
        elif silence >= usual:
            # A kubelet is on time even after a short outage, from which the agents have yet to come back.
            self._backlog_end = self._time + 1.5 * interval
        at = self._time - age
        gap = at - node.last_sign if self._time else math.inf
        if gap > node.late_after and self._time and self._backlog_end < self._time + interval:
            self._backlog_end = max(self._backlog_end, self._time) + BACKLOG_DELAY
        node.last_sign, node.state, node.grace = at, State.ALIVE, max(grace, node.requested)
        node.grace = max(node.grace, self._min_grace(name))
        # A kubelet renews rarely. A stopping agent asks for a long time too, so go by the pace that was seen.
        node.late_after = max(usual, min(1.5 * gap, node.grace / 2)) if node.grace > grace else usual
        self._last_sign, self._all_late = max(self._last_sign, at), max(self._all_late, at + node.late_after)
        self._earliest = min(self._earliest, at + node.grace)
        return changed

    def outage(self, now: float, age: float = 0.0) -> None:
        """Nodes may have lost their master `age` seconds ago: all get time to reconnect, and a new grace period."""
        self._advance(now)
        self._outage_end = max(self._outage_end, self._time - age + self.timing.reconnect_window)

    def forget(self, name: str) -> None:
        """A node was deleted."""
        self._nodes.pop(name, None)
        self.timing = timing(self._cluster, len(self._nodes))

    def tick(self, now: float) -> list[str]:
        """Judge; returns the nodes whose state has changed. Due each `report_interval` while the leader is well."""
        self._advance(now)
        if self._stopped >= self.timing.heartbeat_interval:
            self.outage(now)
        self._stopped, self._runs_until = 0.0, now + 1.5 * report_interval(self.timing)
        self.all_silent = bool(self._nodes) and self._time >= self._all_late
        if self._earliest > self._time + report_interval(self.timing):
            return []
        changed, self._earliest = [], math.inf
        for name, node in self._nodes.items():
            if node.state is State.LOST:
                continue
            deadline, state = self._deadline(node), State.ALIVE
            if deadline <= self._time:
                witnessed = not self.all_silent and self._last_sign > deadline - node.grace / 2
                state = State.LOST if witnessed else State.SILENT
            if state is not State.LOST:
                self._earliest = min(self._earliest, deadline if state is State.ALIVE else self._soon())
            if state is not node.state:
                node.state = state
                changed.append(name)
        return changed

    def until_deadline(self, now: float) -> float:
        """Seconds for which no node reaches its deadline. An extra tick at that time judges it without delay."""
        self._advance(now)
        return self._earliest - self._time

    def _deadline(self, node: _Node) -> float:
        # The cluster may have grown since its sign, as it seems to while a new leader lists the nodes.
        grace = max(node.grace, self.timing.grace_period)
        extended = max(max(node.last_sign, self._outage_end) + grace, self._backlog_end)
        limit = MAX_EXTENSIONS * (self.timing.grace_period + self.timing.reconnect_window)
        return min(extended, node.last_sign + grace + limit)

    def _soon(self) -> float:
        return self._time + report_interval(self.timing)

    def _end_silence(self) -> None:
        # The time for which all were silent counts against nobody, not even towards the limit of extensions.
        self._time = min(self._time, self._all_late)
        self._outage_end = self._time + self.timing.reconnect_window
        self.all_silent, self._earliest = False, self._time
        for node in self._nodes.values():
            node.state = State.ALIVE

    def _advance(self, now: float) -> None:
        running = max(0.0, min(now, self._runs_until) - self._read_at)
        self._time += running
        self._stopped += now - self._read_at - running
        self._read_at = now
