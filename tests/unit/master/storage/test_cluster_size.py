"""What a starting master learns of its cluster's size."""

from __future__ import annotations

import asyncio

from kybern.client.memory_store import MemoryStore
from kybern.client.store import Put
from kybern.clock import run_virtual
from master.storage.cluster_size import has_large_cluster


def test_a_cluster_is_large_beyond_250_nodes_unless_its_store_is_silent(monkeypatch):
    async def scenario():
        store = MemoryStore()
        await store.txn((), [Put(b"/registry/nodesets/a", b"")])
        for number in range(251):
            assert not await has_large_cluster(store)
            await store.txn((), [Put(b"/registry/nodes/n%d" % number, b"")])
        assert await has_large_cluster(store)
        monkeypatch.setattr(store, "range", lambda *_, **__: asyncio.Event().wait())
        assert not await has_large_cluster(store)

    run_virtual(scenario())
