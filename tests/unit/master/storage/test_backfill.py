"""Watches resume across the restart of a master."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import msgspec
import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.store import Delete
from kybern.clock import run_virtual
from master.storage import keys
from master.storage.cache.backfill import REVISIONS_PER_NODE
from master.storage.cache.selection import Selection
from tests.unit.master.storage.restarts import cluster, put, started

NODES = Selection(resources.NODES)


async def resumed(cacher, since):
    events = await cacher.of(resources.NODES).watch(NODES, since, cacher.revision).next()
    return [(str(e.type), msgspec.json.decode(e.object)["metadata"]["name"], e.revision - since) for e in events]


@pytest.mark.parametrize("compacted", [False, True])
def test_a_watch_gets_each_change_from_before_the_start_once(compacted):
    async def main():
        store, since = await cluster()
        if compacted:
            store.compact()
        await put(store, "n1")
        await store.txn([], [Delete(keys.object_key(resources.NODES, "", "n2"))])
        await put(store, "new")
        async with started(store) as cacher:
            await put(store, "later")
            await cacher.fresh()
            assert await resumed(cacher, since) == [
                ("MODIFIED", "n1", 1), ("DELETED", "n2", 2), ("ADDED", "new", 3), ("ADDED", "later", 4),
            ]  # fmt: skip
            # Timelines need the time of a change, which the store does not keep.
            assert [event.revision - since for event in cacher.of(resources.NODES).history(NODES)] == [4]
            if compacted:
                with pytest.raises(StatusError, match="too old"):
                    await resumed(cacher, since - 1)

    run_virtual(main())


@pytest.mark.parametrize("gap", ["too long ago", "unreadable value", "no previous value", "silent store"])
def test_a_watch_expires_unless_all_its_changes_are_known(gap, monkeypatch):
    async def main():
        store, since = await cluster()
        for _ in range(3 * REVISIONS_PER_NODE if gap == "too long ago" else 0):
            await put(store, "n1")
        await put(store, "n1", b'{"apiVersion":"v1",' if gap == "unreadable value" else None)
        await put(store, "n1")
        watch = store.watch

        async def faulty(*arguments, **more):
            async for batch in watch(*arguments, **more):
                if gap == "silent store":
                    await asyncio.Event().wait()
                yield replace(batch, changes=[replace(change, previous=None) for change in batch.changes])

        if gap in ("no previous value", "silent store"):
            monkeypatch.setattr(store, "watch", faulty)
        async with started(store) as cacher:
            with pytest.raises(StatusError, match="too old"):
                await resumed(cacher, since)

    run_virtual(main())
