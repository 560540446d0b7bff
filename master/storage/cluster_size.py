"""Tells a starting master, which has no cache yet, whether its cluster is large. Reads the store."""

from __future__ import annotations

import asyncio
import contextlib

from kybern.api.resources import NODES
from kybern.client.coalescing import LARGE_CLUSTER_SIZE
from kybern.client.store import StoreClient, StoreRefusedError, StoreUnavailableError, prefix_end
from master.storage import keys

# Seconds. A master must also start without its store, to say so.
_TIMEOUT = 2.0


async def has_large_cluster(store: StoreClient) -> bool:
    """False also when the store does not answer."""
    prefix = keys.resource_prefix(NODES)
    with contextlib.suppress(StoreUnavailableError, StoreRefusedError, TimeoutError):
        async with asyncio.timeout(_TIMEOUT):
            return (await store.range(prefix, prefix_end(prefix), limit=1)).count > LARGE_CLUSTER_SIZE
    return False
