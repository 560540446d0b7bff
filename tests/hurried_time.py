"""Shortens the waits of a test that has real sockets, and therefore cannot run on virtual time.

The loop's clock runs as usual while there is work, and faster while the loop would only wait for a timer. So both ends
of every socket must be in this loop, and the code must read the time from it (`LoopClock`).
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Iterator
from typing import Any

# The clock does not simply jump, because a busy kernel may deliver a packet on loopback a little later.
SPEED = 20


class _Hurry:
    """Stands in for four methods of a loop."""

    def __init__(self, loop: Any) -> None:
        self.is_on = True
        self._skipped = 0.0
        self._jobs: set[asyncio.Future[Any]] = set()
        self._programs: list[asyncio.SubprocessTransport] = []
        # asyncio has no public way to the selector of a loop that is already running.
        self._time, self._select = loop.time, loop._selector.select
        self._run_in_executor, self._subprocess_exec = loop.run_in_executor, loop.subprocess_exec
        loop.time, loop._selector.select = self.time, self.select
        loop.run_in_executor, loop.subprocess_exec = self.run_in_executor, self.subprocess_exec

    def time(self) -> float:
        return float(self._time()) + self._skipped

    def select(self, timeout: float | None) -> Any:
        # Threads and programs need real time, and a timeout must not overtake them.
        if not (self.is_on and timeout) or self._jobs or any(each.get_returncode() is None for each in self._programs):
            return self._select(timeout)
        began = time.monotonic()
        if not (ready := self._select(timeout / SPEED)):
            self._skipped += max(0.0, timeout - (time.monotonic() - began))
        return ready

    def run_in_executor(self, *arguments: Any) -> Any:
        self._jobs.add(job := self._run_in_executor(*arguments))
        job.add_done_callback(self._jobs.discard)
        return job

    async def subprocess_exec(self, *arguments: Any, **options: Any) -> Any:
        transport, protocol = await self._subprocess_exec(*arguments, **options)
        self._programs.append(transport)
        return transport, protocol


@contextlib.contextmanager
def hurried() -> Iterator[None]:
    """Hurry the running loop's clock in the block. It stays ahead afterwards, because it must never go back."""
    hurry = _Hurry(asyncio.get_running_loop())
    try:
        yield
    finally:
        hurry.is_on = False
