"""The sync loop and exponential delays, on virtual time."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable

import pytest

from kybern.backoff import Backoff, delay
from kybern.clock import run_virtual
from kybern.sync_loop import SyncLoop


def sync_calls(
    events: dict[float, Callable[[SyncLoop], None]],
    *,
    failures: int = 0,
    interval: float = math.inf,
    duration: float = 0,
) -> list[tuple[float, bool]]:
    """The time and `full` of each sync within 100 seconds, of which the first `failures` fail."""
    calls: list[tuple[float, bool]] = []

    async def sync(full: bool) -> None:
        calls.append((round(asyncio.get_running_loop().time(), 3), full))
        await asyncio.sleep(duration)
        if len(calls) <= failures:
            raise ConnectionError

    async def main() -> None:
        loop, backoff = SyncLoop(batch=1), Backoff(base=2, jitter=0)
        for at, event in events.items():
            asyncio.get_running_loop().call_later(at, event, loop)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(100):
                await loop.run(
                    sync,
                    retry_on=(ConnectionError,),
                    on_error=lambda error, wait: None,
                    backoff=backoff,
                    interval=interval,
                    max_duty_cycle=0.1,
                )

    run_virtual(main())
    return calls


def test_changes_are_batched() -> None:
    assert sync_calls({10: SyncLoop.changed, 10.5: SyncLoop.changed}) == [(0, True), (11, False)]


def test_change_during_a_sync_is_not_lost() -> None:
    assert sync_calls({1: SyncLoop.changed}, duration=5) == [(0, True), (5, False)]


def test_failed_resync_is_retried_in_full_with_backoff() -> None:
    assert sync_calls({0.5: SyncLoop.changed}, failures=2) == [(0, True), (2, True), (6, True)]


def test_resync_is_periodic_and_on_request() -> None:
    calls = sync_calls({50: lambda loop: loop.resync_within(2)}, interval=40)
    assert calls == [(0, True), (40, True), (52, True), (92, True)]


def test_slow_resync_stretches_the_interval() -> None:
    assert sync_calls({}, interval=10, duration=5) == [(0, True), (55, True)]


def test_delay_doubles_up_to_the_cap_without_overflow() -> None:
    assert [delay(attempt, 10, 300) for attempt in (0, 1, 4, 5, 100_000)] == [10, 20, 160, 300, 300]
