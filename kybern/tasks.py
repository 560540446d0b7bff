"""Background tasks that cannot die unnoticed.

asyncio reports a crashed task only when it is garbage-collected, which is never while its owner holds it. So a task
either belongs to a TaskGroup, or has its result read by whoever created it, or is started here.
"""

from __future__ import annotations

import asyncio
import functools
import math
import random
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from kybern import reasons
from kybern.backoff import Backoff
from kybern.findings import Finding, Next
from kybern.problems import problems

T = TypeVar("T")
# A second crash within the first of these seconds is a finding, which lasts for the second after the restart.
_CRASH_MEMORY = 300.0
_CRASH_TTL = 45.0

# The event loop keeps only weak references to tasks.
_running: set[asyncio.Task[Any]] = set()


def spawn(work: Coroutine[Any, Any, T], *, name: str, expected: tuple[type[Exception], ...] = ()) -> asyncio.Task[T]:
    """Start a task whose crash goes to the loop's exception handler at once; the caller still has to end it.

    `expected` names the errors with which it may end in silence, such as those of a connection whose loss the caller
    sees too.
    """
    task = asyncio.get_running_loop().create_task(work, name=name)
    _running.add(task)
    task.add_done_callback(functools.partial(_report, expected))
    return task


async def stop(*tasks: asyncio.Task[Any], expected: tuple[type[Exception], ...] = ()) -> None:
    """Cancel tasks and wait for their end. The first error that is not `expected` is raised.

    Awaiting a task and suppressing CancelledError would also swallow a cancellation or timeout of the caller.
    """
    for task in tasks:
        task.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception) and not isinstance(outcome, expected):
            raise outcome


def spawn_supervised(run: Callable[[], Awaitable[object]], *, name: str) -> asyncio.Task[None]:
    """Start a task that is restarted whenever it crashes. See `supervise`."""
    return spawn(supervise(name, run), name=name)


async def supervise(
    name: str, run: Callable[[], Awaitable[object]], *, max_delay: float = 30.0, rng: random.Random | None = None
) -> None:
    """Await `run()` until it returns. Each crash goes to the loop's exception handler, and it restarts with back-off.

    A part handles the failures that it knows. One that it does not know must neither end it for good nor end the rest
    of the daemon.
    """
    loop = asyncio.get_running_loop()
    backoff = Backoff(base=1.0, cap=max_delay, rng=rng)
    crashed_at = -math.inf
    while True:
        started = loop.time()
        try:
            await run()
            return
        except Exception as error:
            if loop.time() - started > max_delay:
                backoff.reset()
            delay = backoff.next()
            loop.call_exception_handler(
                {"message": f"{name} failed; restarting it in {delay:.1f} s", "exception": error}
            )
            if loop.time() - crashed_at < _CRASH_MEMORY:
                problems().report(_crashing(name, error), ttl=delay + _CRASH_TTL)
            crashed_at = loop.time()
        await asyncio.sleep(delay)


def _crashing(name: str, error: BaseException) -> Finding:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    # The text of other errors may quote an object's data.
    why = str(error) if isinstance(error, OSError) else type(error).__name__
    step = Next("On that machine, read the daemon's log", "sudo journalctl -u 'kybern-*' -n 100")
    return Finding(reasons.PART_CRASHING, f"A part of the daemon ({name}) keeps crashing: {why}.", step)


def _report(expected: tuple[type[Exception], ...], task: asyncio.Task[Any]) -> None:
    _running.discard(task)
    error = None if task.cancelled() else task.exception()
    if error is not None and not isinstance(error, expected):
        task.get_loop().call_exception_handler({"message": f"the task {task.get_name()} failed", "exception": error})
