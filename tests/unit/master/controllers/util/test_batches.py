"""Batches of writes."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from kybern.clock import run_virtual
from master.controllers.util import batches


def test_a_cancelled_batch_closes_the_writes_that_have_not_begun() -> None:
    async def main() -> None:
        writes = [asyncio.sleep(10) for _ in range(batches.MAX_PARALLEL + 1)]
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(batches.gather_bounded(writes), 1)
        assert {inspect.getcoroutinestate(write) for write in writes} == {inspect.CORO_CLOSED}

    run_virtual(main())
