"""Measures event loop lag with a 10 ms timer.

A long loop iteration delays everything else, above all heartbeats. Comparing wall time with the thread's CPU time
distinguishes a slow iteration from an overloaded machine.
"""

from __future__ import annotations

import asyncio
import time
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

_INTERVAL = 0.01
# Upper bounds of the histogram, in seconds.
BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
# Length and number of the spans that `worst` covers: about a minute.
_SPAN = 5.0
_SPANS = 12


@dataclass(slots=True)
class Lag:
    """The worst lag in a time span, in seconds.

    `late` is the timer's delay. `late_cpu` and `late_process` are the CPU time of the loop's thread and of the whole
    process in that interval (another thread may have held the GIL). `cpu` is the thread's highest CPU time in any
    interval.
    """

    late: float = 0.0
    late_cpu: float = 0.0
    late_process: float = 0.0
    cpu: float = 0.0

    def note(self, other: Lag) -> None:
        """Merge in a sample or another span's worst."""
        if other.late > self.late:
            self.late, self.late_cpu, self.late_process = other.late, other.late_cpu, other.late_process
        self.cpu = max(self.cpu, other.cpu)


class LoopLag:
    """Measures while it runs; `start` and `stop` on the loop that is measured."""

    def __init__(
        self,
        wall: Callable[[], float] = time.monotonic,
        cpu: Callable[[], float] = time.thread_time,
        process: Callable[[], float] = time.process_time,
    ) -> None:
        self._wall = wall
        self._cpu = cpu
        self._process = process
        self._timer: asyncio.TimerHandle | None = None
        self._counts = [0] * (len(BOUNDS) + 1)
        self._total = 0.0
        self._recent: deque[tuple[float, Lag]] = deque(maxlen=_SPANS)
        self._since_taken = Lag()
        self._due = self._used = self._all_used = 0.0

    def start(self) -> None:
        """Begin to measure the running loop."""
        self._await()

    def stop(self) -> None:
        """Stop measuring."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def take(self) -> Lag:
        """The worst lag since the last call; for a single consumer such as a benchmark."""
        taken, self._since_taken = self._since_taken, Lag()
        return taken

    def worst(self) -> Lag:
        """The worst of about the last minute."""
        worst = Lag()
        oldest = self._wall() - _SPAN * _SPANS
        for begun, lag in self._recent:
            if begun >= oldest:
                worst.note(lag)
        return worst

    def histogram(self) -> tuple[Sequence[tuple[str, float]], float]:
        """Counts of delays up to each bound (in seconds, as Prometheus wants them), and the sum of all delays."""
        buckets: list[tuple[str, float]] = []
        count = 0
        for bound, more in zip((*map(str, BOUNDS), "+Inf"), self._counts, strict=True):
            count += more
            buckets.append((bound, float(count)))
        return buckets, self._total

    def tick(self) -> None:
        """The timer callback."""
        now, used = self._wall(), self._cpu()
        late, cpu = max(0.0, now - self._due), used - self._used
        lag = Lag(late, cpu, self._process() - self._all_used, cpu)
        self._counts[bisect_left(BOUNDS, late)] += 1
        self._total += late
        self._since_taken.note(lag)
        if not self._recent or now - self._recent[-1][0] >= _SPAN:
            self._recent.append((now, Lag()))
        self._recent[-1][1].note(lag)
        self._await()

    def _await(self) -> None:
        self._due, self._used, self._all_used = self._wall() + _INTERVAL, self._cpu(), self._process()
        self._timer = asyncio.get_running_loop().call_later(_INTERVAL, self.tick)
