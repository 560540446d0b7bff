"""A store that is slow for long has a finding, and one that pauses once has none."""

import asyncio
from unittest.mock import AsyncMock

from kybern.problems import PROBLEMS, Problems, problems
from master.apiserver.bootstrap.master_leases import MasterLease
from tests.background import background
from tests.virtual_time import virtual


@virtual
async def test_only_a_store_that_stays_slow_is_reported_and_only_while_it_does():
    PROBLEMS.set(Problems(asyncio.get_running_loop().time))
    store, delay = AsyncMock(), 0.0

    async def keep_alive(_):
        await asyncio.sleep(delay)
        return True

    store.lease_keep_alive = keep_alive
    async with background(MasterLease(store, "m1", "192.0.2.1:6443").run()):
        for delay, seconds, expected in [(5, 10, []), (0, 60, []), (1, 30, ["StoreSlow"]), (0, 60, [])]:  # noqa: B007
            await asyncio.sleep(seconds)
            assert [finding.reason for finding in problems().current()] == expected
