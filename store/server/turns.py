"""Long work on the loop, in slices."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import TypeVar

from store.mvcc.walks import StateReplaced, Walk

T = TypeVar("T")

# Seconds per slice, and the share of that time to pause before the next.
_SLICE = 0.004
_PAUSE = 0.25


class Turns:
    """Runs walks, long ones one at a time."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def run(self, begin: Callable[[], Walk[T]]) -> T:
        """Run a walk to completion, restarting it if the state is replaced."""
        async with self._lock:
            while True:
                try:
                    return await sliced(begin())
                except StateReplaced:
                    continue


async def sliced(walk: Walk[T]) -> T:
    """Run a walk to completion, yielding to the loop between slices.

    Raises:
        StateReplaced: as the walk.
    """
    try:
        while True:
            began = time.perf_counter()
            while (took := time.perf_counter() - began) < _SLICE:
                try:
                    next(walk)
                except StopIteration as stop:
                    value: T = stop.value
                    return value
            # A real sleep, because other threads need the GIL too.
            await asyncio.sleep(took * _PAUSE)
    finally:
        walk.close()
