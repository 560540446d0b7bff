"""Wakes whatever waits for a time of day when the wall clock is set, or the machine has been suspended.

Timers run on the monotonic clock, so a delay that was computed from the wall clock is wrong after a jump. Each daemon
runs `watch`, and code with such a delay subscribes, and computes the delay again when it is woken.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Iterator

from kybern.clock import Clock, until_tick

log = logging.getLogger(__name__)

# Seconds between two looks at the clock.
INTERVAL = 10.0
# Smaller steps add up until they reach this many seconds. NTP's gradual corrections move both clocks alike.
_MIN_JUMP = 5.0

# By a token for each subscription: the loop that it was made on, and its callback.
_subscribers: dict[object, tuple[asyncio.AbstractEventLoop, Callable[[], object]]] = {}


class JumpMeter:
    """Measures how far the wall clock moves against a monotonic one."""

    def __init__(self, clock: Clock, monotonic: Callable[[], float]) -> None:
        self._offset: Callable[[], float] = lambda: clock.now().timestamp() - monotonic()
        self._last = self._offset()

    def read(self) -> float:
        """Seconds by which the clock has jumped since the last jump that was read: negative if back, 0 if not."""
        jump = self._offset() - self._last
        if abs(jump) < _MIN_JUMP:
            return 0.0
        self._last += jump
        return jump


def subscribe(wake: Callable[[], object]) -> Callable[[], object]:
    """Have the running loop call `wake` after each jump. Returns the function that ends the subscription."""
    token = object()
    _subscribers[token] = asyncio.get_running_loop(), wake
    return lambda: _subscribers.pop(token, None)


@contextlib.contextmanager
def waking(wake: Callable[[], object]) -> Iterator[None]:
    """Subscribe for the duration of a block."""
    end = subscribe(wake)
    try:
        yield
    finally:
        end()


async def watch(clock: Clock, monotonic: Callable[[], float] = time.monotonic) -> None:
    """Wake the running loop's subscribers after each jump, until cancelled.

    `monotonic` is the clock of the loop's timers. Unlike `clock.monotonic`, it stands still during a suspension.
    """
    loop, meter = asyncio.get_running_loop(), JumpMeter(clock, monotonic)
    while True:
        await asyncio.sleep(until_tick(INTERVAL))
        if jump := meter.read():
            log.warning("the clock has jumped %s by %.0f s", "forward" if jump > 0 else "back", abs(jump))
            for token, (owner, _) in list(_subscribers.items()):
                if owner is loop:
                    # As a callback of its own, so that one that fails stops no other.
                    loop.call_soon(_wake, token)


def _wake(token: object) -> None:
    if (subscriber := _subscribers.get(token)) is not None:
        subscriber[1]()
