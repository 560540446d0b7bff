"""A clock on virtual time whose wall clock can be set."""

from datetime import timedelta

from kybern.clock import LoopClock


class JumpingClock(LoopClock):
    def jump(self, by: timedelta) -> None:
        self._start += by
