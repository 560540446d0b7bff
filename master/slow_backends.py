"""Keeps a slow webhook or extension API server from using up the flow-control seats that all requests share.

A request that has waited a second for a backend gives its seat back and counts against that backend's own limit.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from kybern.api import errors

SLOW_CALL = 1.0
# With this many slow calls waiting for one backend, further requests that need it are refused.
MAX_SLOW_CALLS = 256

# Gives up the seat of the current request; None if it has none. It may be called more than once.
release_seat: ContextVar[Callable[[], None] | None] = ContextVar("release_seat", default=None)


class SlowBackends:
    """Counts the slow calls of each backend."""

    def __init__(self) -> None:
        self._slow: Counter[str] = Counter()

    @contextmanager
    def calling(self, backend: str) -> Iterator[None]:
        """Surrounds a call to a backend.

        Raises:
            StatusError: 429 when too many requests wait for it.
        """
        release = release_seat.get()
        if release is None:
            yield
            return
        if self._slow[backend] >= MAX_SLOW_CALLS:
            raise errors.too_many_requests(f"{MAX_SLOW_CALLS} requests are already waiting for {backend}")
        slow = False

        def on_slow() -> None:
            nonlocal slow
            slow = True
            self._slow[backend] += 1
            release()

        timer = asyncio.get_running_loop().call_later(SLOW_CALL, on_slow)
        try:
            yield
        finally:
            timer.cancel()
            if slow:
                self._slow -= Counter((backend,))
