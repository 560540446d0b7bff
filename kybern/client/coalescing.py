"""Timer coalescing for the periodic calls of a large cluster's nodes.

A master that serves one call and goes back to sleep spends most of its CPU time on waking threads and refilling the
processor's caches, and its store on an fsync for one write. Calls that arrive together share those costs.
"""

from __future__ import annotations

import asyncio

from kybern.clock import Clock

# Beyond this many nodes, periodic work is spread out and coalesced.
LARGE_CLUSTER_SIZE = 250
# Seconds. With 5,000 nodes, about 120 calls then come together.
PERIOD = 2.0


async def coalesce(clock: Clock) -> None:
    """Wait for the next multiple of `PERIOD` on the wall clock. Nodes whose clocks differ only gain less."""
    await asyncio.sleep(-clock.now().timestamp() % PERIOD)
