"""Who is alive: signs of life by node, and what their absence allows. Pure but for the memory of what was seen.

Time is this process's monotonic clock. Nobody's wall clock is compared with another's, and a leader that has just begun
gives every node a full grace period.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass, field

# Nodes of a zone that are lost one after the other are given up at this rate (per second): a fault that spreads is
# slowed down.
RATE = 0.1
# The same while so large a part of a large zone is lost that the fault is likely to be on our side.
SLOW_RATE = 0.01
# No node is waited for longer, whatever its Lease says.
_LONGEST_LEASE = 300.0
_MANY = 0.55
_LARGE = 50
_FEW = 2


@dataclass
class Vitals:
    """Signs of life. `grace` is the silence after which a node counts as lost, `interval` that of its renewals.

    A node whose Lease is for longer gets that long: it has other settings, as in the middle of an upgrade.
    """

    grace: float
    interval: float
    _signs: dict[str, Hashable] = field(default_factory=dict)
    _seen: dict[str, float] = field(default_factory=dict)
    # By node, where it is longer than `grace`.
    _leases: dict[str, float] = field(default_factory=dict)
    # When anybody gave a sign last.
    _latest: float = 0.0

    def sign(self, node: str, sign: Hashable, now: float, lease: float = 0.0) -> bool:
        """The node's Lease (for `lease` seconds) and status say `sign`: if that is new (the result), it lives."""
        if node in self._seen and self._signs.get(node) == sign:
            return False
        self._signs[node] = sign
        self._seen[node] = self._latest = now
        if lease > self.grace:
            self._leases[node] = max(self.grace, min(lease, _LONGEST_LEASE))
        else:
            self._leases.pop(node, None)
        return True

    def forget(self, node: str) -> None:
        """The node is no more."""
        self._signs.pop(node, None)
        self._seen.pop(node, None)
        self._leases.pop(node, None)

    def patience(self, node: str) -> float:
        """The silence after which it counts as lost."""
        return self._leases.get(node, self.grace)

    def silence(self, node: str, now: float) -> float:
        """Seconds since its last sign; 0 when it is not known."""
        return now - self._seen.get(node, now)

    def lost(self, node: str, now: float) -> bool:
        """Whether it was silent for the whole grace period."""
        return self.silence(node, now) >= self.patience(node)

    def left(self, node: str, now: float) -> float | None:
        """Seconds until it would be lost; None when it need not be looked at again before somebody says so."""
        return max(self.patience(node) - self.silence(node, now), 0.0)

    def attend(self, wake: Callable[[str], None]) -> None:
        """Whom to tell of a node that falls silent. Real ones tell nobody: the controller looks by itself."""

    def all_silent(self, now: float) -> bool:
        """Whether no node gave a sign lately although each should have: it is us who are cut off, or everything is."""
        # With leases for longer come renewals that are rarer.
        longer = max(self._leases.values(), default=self.grace) / self.grace
        patience = min(2 * self.interval, self.grace) * longer
        return bool(self._seen) and now - self._latest >= patience

    def restart(self, now: float) -> None:
        """Everybody gets a full grace period: after all were silent, nobody's silence so far means anything."""
        for node in self._seen:
            self._seen[node] = now


def eviction_rate(total: int, lost: int, *, elsewhere: bool) -> float:
    """Nodes per second that may be given up in a zone, when so many of its nodes are not ready.

    `elsewhere` says whether another zone has a node that is: a zone that is lost as a whole moves there, and without
    any such node evicting would help nobody.
    """
    if lost >= total:
        return RATE if elsewhere else 0.0
    if lost > _FEW and lost >= _MANY * total:
        return SLOW_RATE if total > _LARGE else 0.0
    return RATE


@dataclass
class Bucket:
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
