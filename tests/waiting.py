"""Polling in tests: wait until a condition holds, or fail saying what did not happen.

A timeout here only ends a test that would hang. It is no statement about speed, so choose it generously.
"""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar, overload

T = TypeVar("T")

DEFAULT_TIMEOUT = 60.0
DEFAULT_INTERVAL = 0.05
MAX_PAUSE = 2.0


def eventually(
    condition: Callable[[], T | None],
    what: str | Callable[[], str] = "",
    *,
    timeout: float = DEFAULT_TIMEOUT,
    interval: float = DEFAULT_INTERVAL,
    retry_on: tuple[type[Exception], ...] = (),
) -> T:
    """Call `condition`, with pauses of at least `interval` seconds, and return its first true result.

    The exceptions in `retry_on` count as "not yet". A callable `what` is called only on failure, to add diagnostics.

    Raises:
        AssertionError: after `timeout` seconds, with `what` and the last attempt's exception.
    """
    deadline = time.monotonic() + timeout
    while True:
        last_error, began = None, time.monotonic()
        try:
            if result := condition():
                return result
        except retry_on as error:
            last_error = error
        if time.monotonic() >= deadline:
            raise _failure(what, timeout, last_error) from last_error
        # A costly condition, such as a command, must leave the processor to the daemons that it waits for.
        time.sleep(max(interval, min(2 * (time.monotonic() - began), MAX_PAUSE)))


@overload
async def eventually_async(
    condition: Callable[[], Awaitable[T | None]],
    what: str | Callable[[], str] = ...,
    *,
    timeout: float = ...,
    interval: float = ...,
    retry_on: tuple[type[Exception], ...] = ...,
) -> T: ...
@overload
async def eventually_async(
    condition: Callable[[], T | None],
    what: str | Callable[[], str] = ...,
    *,
    timeout: float = ...,
    interval: float = ...,
    retry_on: tuple[type[Exception], ...] = ...,
) -> T: ...
async def eventually_async(
    condition: Callable[[], object],
    what: str | Callable[[], str] = "",
    *,
    timeout: float = DEFAULT_TIMEOUT,
    interval: float = DEFAULT_INTERVAL,
    retry_on: tuple[type[Exception], ...] = (),
) -> object:
    """`eventually` on the event loop's clock, which may be virtual.

    `condition` may return an awaitable; one that is still pending at the timeout is cancelled.
    """
    last_error = None
    try:
        async with asyncio.timeout(timeout) as deadline:
            while True:
                try:
                    result = condition()
                    if inspect.isawaitable(result):
                        result = await result
                    if result:
                        return result
                    last_error = None
                except retry_on as error:
                    last_error = error
                await asyncio.sleep(interval)
    except TimeoutError:
        if not deadline.expired():
            raise
        raise _failure(what, timeout, last_error) from last_error


def _failure(what: str | Callable[[], str], timeout: float, last_error: Exception | None) -> AssertionError:
    description = (what() if callable(what) else what) or "the condition holds"
    cause = f": {last_error!r}" if last_error else ""
    return AssertionError(f"not within {timeout:g} s: {description}{cause}")
