"""Splits long work into slices so that it does not block the loop."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator

# Time and size limits per slice.
_SLICE = 0.004
_CHUNK_BYTES = 256 << 10


async def paced(frames: Iterator[bytes], hurried: Callable[[], bool] = bool) -> AsyncIterator[bytes]:
    """Batch frames, pausing after each batch for as long as it took, unless `hurried`."""
    while True:
        began, size = time.perf_counter(), 0
        parts: list[bytes] = []
        for frame in frames:
            parts.append(frame)
            size += len(frame)
            if size >= _CHUNK_BYTES or time.perf_counter() - began > _SLICE:
                break
        if not parts:
            return
        took = time.perf_counter() - began
        yield b"".join(parts)
        await asyncio.sleep(0 if hurried() else min(took, 10 * _SLICE))
