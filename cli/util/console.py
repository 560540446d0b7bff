"""Progress messages and prompts on a terminal."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


def run_with_spinner(title: str, work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine and return its result, with a progress message if it is slow."""

    async def run() -> T:
        async with spinner(title):
            return await work

    return asyncio.run(run())


@contextlib.asynccontextmanager
async def spinner(title: str, after: float = 1.0) -> AsyncIterator[None]:
    """Say what is being waited for, once it takes longer than `after` seconds."""

    async def show() -> None:
        await asyncio.sleep(after)
        from rich.console import Console  # noqa: PLC0415 - most commands end before they need it

        with Console(stderr=True).status(title):
            await asyncio.Event().wait()

    task = asyncio.create_task(show())
    try:
        yield
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
