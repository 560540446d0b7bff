"""How fast the lost nodes of a zone are given up, with the rates and thresholds of kube-controller-manager. Pure."""

from __future__ import annotations

from dataclasses import dataclass

# Nodes of a zone that are lost one after the other are given up at this rate (per second): a fault that spreads is
# slowed down.
EVICTION_RATE = 0.1
# The same while so large a part of a large zone is lost that the fault is likely to be on our side.
SECONDARY_EVICTION_RATE = 0.01
_UNHEALTHY_ZONE_THRESHOLD = 0.55
_LARGE_ZONE_SIZE = 50
_MIN_UNHEALTHY_NODES = 2


def eviction_rate(total: int, lost: int, *, elsewhere: bool) -> float:
    """Nodes per second that may be given up in a zone, when so many of its nodes are not ready.

    `elsewhere` says whether another zone has a node that is: a zone that is lost as a whole moves there, and without
    any such node evicting would help nobody.
    """
    if lost >= total:
        return EVICTION_RATE if elsewhere else 0.0
    if lost > _MIN_UNHEALTHY_NODES and lost >= _UNHEALTHY_ZONE_THRESHOLD * total:
        return SECONDARY_EVICTION_RATE if total > _LARGE_ZONE_SIZE else 0.0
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
