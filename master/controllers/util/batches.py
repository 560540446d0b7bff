"""Bulk writes with bounded concurrency and slow start."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from kybern.api.errors import StatusError

# Maximum concurrent writes per reconciliation.
MAX_PARALLEL = 64


async def gather_bounded(acts: Iterable[Awaitable[object]]) -> list[StatusError]:
    """Run writes with bounded concurrency; returns the rejections. Other errors are raised at the end."""
    writes = list(acts)
    waiting = enumerate(writes)
    errors: dict[int, Exception] = {}

    async def work() -> None:
        for index, write in waiting:
            try:
                await write
            except Exception as error:
                errors[index] = error

    try:
        # A task for each of thousands of writes would stall the loop.
        ends = await asyncio.gather(*(work() for _ in writes[:MAX_PARALLEL]), return_exceptions=True)
    finally:
        # After a cancellation, Python would warn of each one that has not begun.
        for write in filter(asyncio.iscoroutine, writes):
            write.close()
    failed = [*(end for end in ends if end is not None), *(errors[index] for index in sorted(errors))]
    for error in failed:
        if not isinstance(error, StatusError):
            raise error
    return [e for e in failed if isinstance(e, StatusError)]


async def slow_start(count: int, act: Callable[[], Awaitable[object]]) -> list[StatusError]:
    """Run `count` writes in batches of 1, 2, 4, ..., stopping after a failed batch; returns the rejections.

    If one write fails (quota exceeded, webhook denial), the rest usually would too.
    """
    done, size = 0, 1
    while done < count:
        size = min(size, count - done)
        if failed := await gather_bounded(act() for _ in range(size)):
            return failed
        done += size
        size *= 2
    return []
