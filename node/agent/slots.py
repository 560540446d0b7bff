"""Limits how many starts or probes run at once, without letting one that hangs hold up the others."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

# Seconds after which the work goes on without its slot. The runtime may hang on an image's files or on a mount.
SLOT_TIMEOUT = 10.0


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
