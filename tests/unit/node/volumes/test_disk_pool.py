"""Blocked disk work holds up neither other work nor the exit."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import threading

import pytest

from node.volumes.disk_pool import DiskPool
from node.volumes.interface import run_in_thread


async def test_blocked_calls_starve_neither_the_pool_nor_the_default_executor() -> None:
    release = threading.Event()
    async with asyncio.TaskGroup() as tasks:
        try:
            for _ in range(100):
                tasks.create_task(run_in_thread(release.wait))
            await asyncio.sleep(0)
            async with asyncio.timeout(30):
                assert await run_in_thread(lambda: 1) == 1
                assert await asyncio.to_thread(lambda: 2) == 2
        finally:
            release.set()


async def test_threads_are_reused_and_errors_reach_the_caller() -> None:
    pool = DiskPool()
    first = await pool.run(threading.get_ident)
    with pytest.raises(ZeroDivisionError):
        await pool.run(lambda: 1 // 0)
    assert {await pool.run(threading.get_ident) for _ in range(20)} == {first}


def test_a_blocked_call_does_not_hold_up_the_exit() -> None:
    program = """
import asyncio, contextlib, threading
from node.volumes.interface import run_in_thread

async def main():
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(run_in_thread(threading.Event().wait), 0.05)

asyncio.run(main())
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)
