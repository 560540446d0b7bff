"""A store with a history, and the storage of a master that starts on it."""

from __future__ import annotations

import asyncio
import contextlib

import msgspec

from kybern.api import resources
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Put
from master.storage import keys
from master.storage.cache.cacher import Cacher
from master.storage.store import Storage


async def put(store, name, value=None):
    node = msgspec.json.encode({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}})
    return (await store.txn([], [Put(keys.object_key(resources.NODES, "", name), value or node)])).revision


async def cluster(nodes=3):
    store = MemoryStore()
    for number in range(nodes):
        await put(store, f"n{number}")
    return store, await store.revision()


@contextlib.asynccontextmanager
async def started(store):
    cacher = Cacher(Storage(store), resources.built_in())
    task = asyncio.create_task(cacher.run())
    await cacher.synced()
    try:
        yield cacher
    finally:
        task.cancel()
