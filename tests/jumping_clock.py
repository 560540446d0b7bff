"""Clocks that a test sets, on virtual time and on real time."""

from datetime import datetime, timedelta

from kybern.clock import LoopClock, SystemClock


class JumpingClock(LoopClock):
    """Virtual time, with a wall clock that can be set."""

    def jump(self, by: timedelta) -> None:
        self._start += by


class SkippingClock(SystemClock):
    """Real time, with a monotonic clock that can be put forward."""

    ahead = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.ahead


class LaterClock(SystemClock):
    """Real time, with a wall clock that is ahead by the arguments of a `timedelta`."""

    def __init__(self, **ahead: float) -> None:
        super().__init__()
        self._ahead = timedelta(**ahead)

    def now(self) -> datetime:
        return super().now() + self._ahead
