"""Runs daemons' parts in the background of a test."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable

from kybern import tasks


@contextlib.asynccontextmanager
async def background(*work: Awaitable[object]) -> AsyncIterator[None]:
    """Run each piece of work as a task until the block ends. If one has crashed, its error is raised then."""
    running = [asyncio.ensure_future(each) for each in work]
    try:
        yield
    finally:
        await tasks.stop(*running)
