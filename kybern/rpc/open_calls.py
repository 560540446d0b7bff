"""Ends the open calls of a server, such as watches and shells, when their credentials are revoked."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

# Seconds for which a revoked call may go on. The request that revokes its own credential must still get its answer.
GRACE_PERIOD = 1.0


@dataclass(frozen=True, slots=True, eq=False)
class _Call:
    is_revoked: Callable[[], bool]
    end: Callable[[], object]


class OpenCalls:
    """The calls that are being served. It does no work until `recheck` is called."""

    def __init__(self) -> None:
        self._calls: set[_Call] = set()
        self._changed = asyncio.Event()

    def add(self, is_revoked: Callable[[], bool], end: Callable[[], object]) -> Callable[[], None]:
        """Register a call. Returns the function to call when it is over."""
        call = _Call(is_revoked, end)
        self._calls.add(call)
        return lambda: self._calls.discard(call)

    def recheck(self) -> None:
        """Say that a credential may have been revoked."""
        self._changed.set()

    async def run(self) -> None:
        """End the revoked calls until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            revoked = [call for call in self._calls if call.is_revoked()]
            await asyncio.sleep(GRACE_PERIOD)
            for call in revoked:
                # A credential that was made a moment ago looks revoked until the cache has it.
                if call in self._calls and call.is_revoked():
                    self._calls.remove(call)
                    call.end()
