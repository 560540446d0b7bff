"""Injectable clocks, so that tests and simulations can control time.

Production code takes a `Clock` and never calls `time` or `datetime.now` itself. Sleeping and timeouts go through
asyncio as usual: a test that wants virtual time runs the whole loop on it with `run_virtual`.
"""

from __future__ import annotations

import asyncio
import selectors
import sys
import time
from collections.abc import Callable, Coroutine
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol, TypeVar

T = TypeVar("T")

# uvloop rounds its timers to milliseconds, so one may fire this much before its time.
_TIMER_SLACK = 0.002

# Seconds by which the clocks of two hosts may differ before one of them counts as wrong.
MAX_CLOCK_SKEW = 60.0
# Some builds of Python lack this name.
_CLOCK_BOOTTIME = 7


class Clock(Protocol):
    """A source of time. `monotonic` is for intervals, `now` for what people and other hosts read."""

    def now(self) -> datetime:
        """The wall clock, in UTC."""
        ...

    def monotonic(self) -> float:
        """Seconds since some fixed moment; never goes back, and counts while the process is stopped."""
        ...


class SystemClock:
    """The clocks of this host."""

    def now(self) -> datetime:
        """The wall clock, in UTC."""
        return datetime.now(UTC)

    def monotonic(self) -> float:
        """CLOCK_BOOTTIME: unlike CLOCK_MONOTONIC it advances while the host is suspended, and leases must see that."""
        # On macOS, which has only the other, that advances too.
        return time.clock_gettime(_CLOCK_BOOTTIME if sys.platform == "linux" else time.CLOCK_MONOTONIC)


class LoopClock:
    """Reads the running loop's time; on a `run_virtual` loop that is virtual time."""

    def __init__(self, start: datetime = datetime(2026, 1, 1, tzinfo=UTC)) -> None:
        self._start = start

    def now(self) -> datetime:
        """`start` plus the loop's time."""
        return self._start + timedelta(seconds=self.monotonic())

    def monotonic(self) -> float:
        """The loop's time in seconds."""
        return asyncio.get_running_loop().time()


def until_tick(period: float) -> float:
    """Seconds until the running loop's time is the next multiple of `period`.

    Waking up is most of what an idle daemon costs. Periodic tasks that sleep this long wake up together.
    """
    return period + _TIMER_SLACK - (asyncio.get_running_loop().time() + _TIMER_SLACK) % period


class _JumpingSelector(selectors.SelectSelector):
    """Advances the clock instead of waiting for a timeout."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        ready = super().select(0)
        if ready or timeout == 0:
            return ready
        if timeout is None:
            # No timers are pending, so only another thread can wake the loop.
            return super().select(None)
        self.now += max(timeout, 0.0)
        return ready


class VirtualTimeLoop(asyncio.SelectorEventLoop):
    """An event loop that jumps to its next timer whenever nothing is ready to run.

    Deterministic as long as nothing but timers and other tasks wakes a task. Not for sockets or threads: the jump
    does not wait for them. So work for an executor, as of `asyncio.to_thread`, runs in the loop's own thread.
    """

    def __init__(self) -> None:
        self._jumping = _JumpingSelector()
        super().__init__(self._jumping)

    def time(self) -> float:
        """Virtual seconds since the loop was made."""
        return self._jumping.now

    def run_in_executor(self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        """Run `func` in the next iteration of the loop; it takes no virtual time."""
        future: asyncio.Future[T] = self.create_future()

        def run() -> None:
            if future.cancelled():
                return
            try:
                future.set_result(func(*args))
            except Exception as error:
                future.set_exception(error)

        self.call_soon(run)
        return future


def run_virtual(main: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to completion on a `VirtualTimeLoop`; an hour of sleeping takes no time."""
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        return runner.run(main)


def rfc3339(moment: datetime) -> str:
    """A Kubernetes `Time`: UTC with whole seconds, as in `2026-11-20T10:00:00Z`."""
    return moment.astimezone(UTC).isoformat("T", "seconds")[:-6] + "Z"


def rfc3339_micro(moment: datetime) -> str:
    """A Kubernetes `MicroTime`, as in `2026-11-20T10:00:00.000000Z`."""
    return moment.astimezone(UTC).replace(tzinfo=None).isoformat(timespec="microseconds") + "Z"


def is_from_the_future(moment: datetime, now: datetime) -> bool:
    """Whether the time of something that has happened stems from a wrong clock. Nothing may wait for such a time."""
    return (moment - now).total_seconds() > MAX_CLOCK_SKEW


def seconds_until(moment: datetime, clock: Clock) -> float:
    """Seconds from now to `moment`; negative when it has passed."""
    return (moment - clock.now()).total_seconds()
