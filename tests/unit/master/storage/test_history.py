"""The history shrinks at rest, and still replays the same changes."""

from __future__ import annotations

import tracemalloc

from kybern.api import resources
from kybern.client.interface import WatchEvent
from master.storage.cache.resource import ResourceCache
from master.storage.cache.watcher import Watcher
from tests.unit.master.storage.entries import PODS, entry, put

CHANGES = 200


async def read_all(watcher: Watcher) -> list[WatchEvent]:
    events: list[WatchEvent] = []
    while not events or events[-1].revision < CHANGES + 1:
        events += await watcher.next()
    return events


def changed() -> ResourceCache:
    cache = ResourceCache(resources.PODS)
    for revision in range(1, CHANGES + 1):
        put(cache, entry(f"p{revision % 3}", revision, large=str(list(range(1000)))))
    cache.apply(next(iter(cache.entries)), None, CHANGES + 1)
    return cache


async def test_changes_that_have_rested_take_a_fraction_and_are_replayed_unchanged() -> None:
    expected = await read_all(changed().watch(PODS, 0, 0))
    tracemalloc.start()
    try:
        cache = changed()
        await read_all(cache.watch(PODS, 0, 0))
        sizes = []
        for _ in range(2):
            list(cache.recent.tidy())
            sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    # The first round leaves the changes alone, since watchers may still be reading them.
    assert sizes[1] < sizes[0] / 4
    assert await read_all(cache.watch(PODS, 0, 0)) == expected
