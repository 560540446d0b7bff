"""A watcher's backlog is bounded in bytes."""

from __future__ import annotations

import asyncio

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.interface import EventType
from master.storage.cache import watcher
from master.storage.cache.resource import ResourceCache
from tests.unit.master.storage.entries import PODS, entry, put


def stalled(changes: int) -> watcher.Watcher:
    """A watcher that has not read so many changes of an object of 1 MiB."""
    cache = ResourceCache(resources.PODS)
    watching = cache.watch(PODS, 0, 0)
    for revision in range(1, changes + 1):
        put(cache, entry("a", revision, large="x" * (1 << 20)))
    return watching


async def test_backlog_above_the_byte_limit_ends_the_watch_with_410() -> None:
    with pytest.raises(StatusError, match="more than 32 MiB are pending") as ended:
        await stalled(34).next()
    assert ended.value.code == 410


async def test_backlog_is_read_in_small_batches_and_the_bookmark_comes_last() -> None:
    watching = stalled(5)
    watching.bookmark(5)
    batches = [await watching.next() for _ in range(5)]
    assert [[event.revision for event in batch] for batch in batches] == [[1], [2], [3], [4], [5, 5]]
    assert batches[-1][-1].type is EventType.BOOKMARK


async def test_client_that_stops_reading_loses_its_backlog() -> None:
    watching = stalled(3)
    for _ in range(watcher.MAX_UNREAD_BOOKMARKS + 1):
        watching.bookmark(3)
    with pytest.raises(StatusError, match="stopped reading"):
        await watching.next()


async def test_watchers_without_selectors_share_one_event():
    cache = ResourceCache(resources.PODS)
    one, other = cache.watch(PODS, 0, 0), cache.watch(PODS, 0, 0)
    put(cache, entry("a", 1))
    assert (await one.next())[0] is (await other.next())[0]


async def test_a_bookmark_is_not_older_than_the_change_before_it() -> None:
    cache = ResourceCache(resources.PODS)
    watching = cache.watch(PODS, 0, 0)
    watching.bookmark(1)
    put(cache, entry("a", 2))
    assert [(e.type, e.revision) for e in await watching.next()] == [(EventType.ADDED, 2), (EventType.BOOKMARK, 2)]


async def test_watcher_that_needs_no_sign_of_life_gets_one_bookmark_for_a_revision() -> None:
    watching = ResourceCache(resources.PODS).watch(PODS, 0, 0)
    watching.repeats_bookmarks = False
    watching.bookmark(3)
    assert [event.revision for event in await watching.next()] == [3]
    reading = asyncio.create_task(watching.next())
    await asyncio.sleep(0)
    watching.bookmark(3)
    assert watching.is_current()
    watching.bookmark(4)
    assert [event.revision for event in await reading] == [4]
