"""Limits how many starts, probes or cleanups run at once, without letting one that hangs hold up the others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

# Seconds after which the work goes on without its slot. The runtime may hang on an image's files or on a mount.
SLOT_TIMEOUT = 10.0
# The most seconds for which a cleanup lets other work go first.
MAX_CLEANUP_DELAY = 10.0
# A pod's next action follows within moments, so a shorter gap does not mean that the node has nothing to do.
_LULL = 0.25


class Slots:
    """A semaphore whose holders lose their slot after `SLOT_TIMEOUT`."""

    def __init__(self, count: int) -> None:
        self._semaphore = asyncio.Semaphore(count)

    def locked(self) -> bool:
        """Whether all slots are taken."""
        return self._semaphore.locked()

    @asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        """Wait for a slot and hold it during the block."""
        await self._semaphore.acquire()
        held = True

        def release() -> None:
            nonlocal held
            if held:
                held = False
                self._semaphore.release()

        timer = asyncio.get_running_loop().call_later(SLOT_TIMEOUT, release)
        try:
            yield
        finally:
            timer.cancel()
            release()


class Cleanups:
    """Runs the removals that nobody waits for when the node has no other work on pods, or else after a delay."""

    def __init__(self, count: int, busy: Callable[[], bool]) -> None:
        """`busy` tells of work that is not in a block of `held`."""
        self._slots = Slots(count)
        self._busy = busy
        self._holders = 0
        self._last_held = 0.0

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Keep further cleanups from beginning during the block."""
        self._holders += 1
        try:
            yield
        finally:
            self._holders -= 1
            self._last_held = asyncio.get_running_loop().time()

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait until a cleanup may run in the block."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + MAX_CLEANUP_DELAY
        async with self._slots.slot():
            while loop.time() < deadline and self._must_wait(loop.time()):  # noqa: ASYNC110 - a lull has no event
                await asyncio.sleep(_LULL)
            yield

    def _must_wait(self, now: float) -> bool:
        return bool(self._holders) or now < self._last_held + _LULL or self._busy()
