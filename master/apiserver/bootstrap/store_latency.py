"""Reports a store that answers, but so slowly that every request to the API suffers."""

from __future__ import annotations

from collections import deque
from statistics import median

from kybern import reasons
from kybern.findings import STORE, Finding, Next, Severity
from kybern.problems import problems

# A renewal takes milliseconds. The median of this many ignores an election or a snapshot.
_SAMPLES = 21
_SLOW = 0.5
# A store that stops answering altogether has other findings.
_TTL = 15.0


class StoreLatency:
    """Judges the times of a master's regular requests."""

    def __init__(self, master: str) -> None:
        self._master = master
        self._seconds: deque[float] = deque([0.0] * _SAMPLES, _SAMPLES)

    def add(self, seconds: float) -> None:
        """Take in the duration of a request that has succeeded."""
        self._seconds.append(seconds)
        if median(self._seconds) >= _SLOW:
            cause = (
                f"Most requests of master {self._master} to the store take more than {_SLOW:g} s, so the API is slow."
            )
            step = Next(
                "See whether the masters' machines lack CPU time or memory",
                "cat /proc/loadavg /proc/meminfo",
                self._master,
            )
            problems().report(Finding(reasons.STORE_SLOW, cause, step, STORE, severity=Severity.WARNING), ttl=_TTL)
