"""The answers to reads and writes tell the watch cache how fresh it is."""

from __future__ import annotations

import asyncio

import pytest

from kybern.api.resources import NODES
from kybern.clock import run_virtual
from master.storage import keys
from master.storage.cache.cacher import MAX_ADMISSION_LAG
from master.storage.store import Change
from tests.unit.master.storage.restarts import cluster, put, started


@pytest.mark.parametrize("writes", [False, True])
def test_a_request_confirms_the_cache(writes):
    async def main():
        store, _ = await cluster()
        async with started(store) as cacher:
            assert not cacher.fresh_within(MAX_ADMISSION_LAG)
            if writes:
                await cacher._storage.commit(Change(keys.object_key(NODES, "", "a"), 0, b'{"metadata":{"name":"a"}}'))
            else:
                await cacher._storage.read(NODES, "", "n0")
            await asyncio.sleep(0.1)
            assert cacher.fresh_within(MAX_ADMISSION_LAG)

    run_virtual(main())


def test_it_counts_from_its_start_once_the_cache_has_its_revision():
    async def main():
        store, revision = await cluster()
        async with started(store) as cacher:
            cacher._storage.on_revision(asyncio.get_running_loop().time(), revision + 1)
            await asyncio.sleep(0.3)
            assert not cacher.fresh_within(100)
            await put(store, "n1")
            await asyncio.sleep(0.1)
            assert (cacher.fresh_within(0.3), cacher.fresh_within(0.5)) == (False, True)

    run_virtual(main())


def test_a_store_that_has_gone_back_confirms_nothing():
    async def main():
        store, revision = await cluster()
        async with started(store) as cacher:
            cacher._storage.on_revision(asyncio.get_running_loop().time(), revision - 1)
            assert not cacher.fresh_within(100)

    run_virtual(main())
