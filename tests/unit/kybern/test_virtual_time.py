"""The event loop of tests on virtual time."""

from __future__ import annotations

import asyncio
import time

import pytest

from kybern.clock import run_virtual, until_tick


def test_virtual_time_stands_still_during_work_for_a_thread() -> None:
    async def main() -> float:
        async with asyncio.timeout(1):
            await asyncio.to_thread(time.sleep, 0.02)
            assert await asyncio.to_thread(int, "7") == 7
            with pytest.raises(ValueError, match="invalid literal"):
                await asyncio.to_thread(int, "x")
        return asyncio.get_running_loop().time()

    assert run_virtual(main()) == 0


def test_periodic_tasks_wake_up_together_once_per_period():
    async def ticks(start, period, early=0.0):
        await asyncio.sleep(start)
        times = []
        for _ in range(3):
            await asyncio.sleep(until_tick(period) - early)
            times.append(round(asyncio.get_running_loop().time(), 2))
        return times

    async def main():
        return await asyncio.gather(ticks(0.3, 1.0), ticks(0.9, 0.5), ticks(0.7, 1.0, early=0.001))

    assert run_virtual(main()) == [[1.0, 2.0, 3.0], [1.0, 1.5, 2.0], [1.0, 2.0, 3.0]]
