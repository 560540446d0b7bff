"""The event loop of tests on virtual time."""

from __future__ import annotations

import asyncio
import time

import pytest

from kybern.clock import run_virtual


def test_virtual_time_stands_still_during_work_for_a_thread() -> None:
    async def main() -> float:
        async with asyncio.timeout(1):
            await asyncio.to_thread(time.sleep, 0.02)
            assert await asyncio.to_thread(int, "7") == 7
            with pytest.raises(ValueError, match="invalid literal"):
                await asyncio.to_thread(int, "x")
        return asyncio.get_running_loop().time()

    assert run_virtual(main()) == 0
