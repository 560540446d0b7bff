"""Logs event-loop stalls: stretches of CPU time in which the loop runs no new callback, and where they were spent.

A CPU-time timer (ITIMER_PROF) drives it, so an idle daemon is never woken, and a busy machine does not look like a
stall. A loop that is blocked in a system call uses no CPU and is not seen here; systemd's watchdog covers that.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
import time
from collections import Counter
from collections.abc import Iterator
from types import FrameType

# The name by which users search their logs.
log = logging.getLogger("kybern.stalls")

# CPU seconds between samples. A stall is overestimated by at most this much.
SAMPLE_INTERVAL = 0.02
# CPU seconds from which a stall is logged at level INFO, and from which it is a warning.
LOG_THRESHOLD = 0.1
WARN_THRESHOLD = 0.25
# For this many seconds, a place is logged again only if it stalls for longer.
_REPEAT_INTERVAL = 60.0
_MAX_FRAMES = 8
_PACKAGES = ("kybern.", "master.", "node.", "store.", "tests.")


class StallMonitor:
    """Asks the loop for a callback at each sample, and measures the CPU time between these callbacks."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._thread_time = time.thread_time()
        self._pending = False
        self._samples: Counter[str] = Counter()
        self._logged: dict[str, float] = {}
        self._logged_until = 0.0

    def sample(self, _signal: int, frame: FrameType | None) -> None:
        """The handler of SIGPROF. Python runs it in the main thread, and only after a long C call has returned."""
        if time.thread_time() - self._thread_time > 2 * SAMPLE_INTERVAL:
            self._samples[_location(frame)] += 1
        if not self._pending and not self._loop.is_closed():
            self._pending = True
            self._loop.call_soon_threadsafe(self._measure)

    def _measure(self) -> None:
        before, self._thread_time = self._thread_time, time.thread_time()
        samples, self._samples, self._pending = self._samples, Counter(), False
        seconds = self._thread_time - before
        if seconds < LOG_THRESHOLD:
            return
        location = max(samples, key=samples.__getitem__, default="unknown")
        if self._loop.time() > self._logged_until:
            self._logged, self._logged_until = {}, self._loop.time() + _REPEAT_INTERVAL
        innermost = location.partition(" ")[0]
        if seconds > self._logged.get(innermost, 0.0):
            self._logged[innermost] = seconds
            level = logging.WARNING if seconds > WARN_THRESHOLD else logging.INFO
            log.log(level, "the event loop stalled for %d ms of CPU in %s", seconds * 1000, location)


def _location(frame: FrameType | None) -> str:
    """Our own functions on a stack, the innermost first."""
    names: list[str] = []
    while frame is not None and len(names) < _MAX_FRAMES:
        module, function = str(frame.f_globals.get("__name__")), frame.f_code.co_name
        name = f"{module}:{function}"
        if module.startswith(_PACKAGES) and module != __name__ and not function.startswith("<") and name not in names:
            names.append(name)
        frame = frame.f_back
    return " < ".join(names) or "unknown"


@contextlib.contextmanager
def monitored() -> Iterator[None]:
    """Log the stalls of the running loop, which must be the main thread's."""
    previous = signal.signal(signal.SIGPROF, StallMonitor(asyncio.get_running_loop()).sample)
    # System calls of C libraries' threads are restarted instead of failing with EINTR.
    signal.siginterrupt(signal.SIGPROF, False)
    signal.setitimer(signal.ITIMER_PROF, SAMPLE_INTERVAL, SAMPLE_INTERVAL)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        # A signal that is still pending would end the process under the default action.
        signal.signal(signal.SIGPROF, previous if callable(previous) else signal.SIG_IGN)
