"""The cache of one resource: order, index, replay, watchers."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.interface import EventType
from master.storage import keys
from master.storage.cache import history
from master.storage.cache.packed import PackedEvent
from master.storage.cache.resource import ResourceCache
from master.storage.cache.selection import Selection, select
from master.storage.entry import Entry
from tests.unit.master.storage.entries import PODS, entry, put


def drop(cache: ResourceCache, name: str, revision: int, namespace: str = "default") -> None:
    cache.apply(keys.object_key(resources.PODS, namespace, name), None, revision)


def names(found: Any) -> list[str]:
    return [f"{e.namespace}/{e.name}" for e in found]


@pytest.fixture
def cache() -> ResourceCache:
    cache = ResourceCache(resources.PODS)
    cache.reset([entry("b", 2, node="n1"), entry("a", 3, app="x"), entry("z", 4, namespace="aaa")], 10)
    return cache


def test_objects_come_in_the_order_of_their_keys(cache: ResourceCache) -> None:
    assert names(cache.select(PODS)) == ["aaa/z", "default/a", "default/b"]
    default = Selection(resources.PODS, "default")
    assert names(cache.select(default)) == ["default/a", "default/b"]
    first = next(cache.select(default))
    assert names(cache.select(default, first.key)) == ["default/b"]
    assert cache.count(default, first.key) == 1


def test_a_namespace_is_not_a_prefix_of_another(cache: ResourceCache) -> None:
    put(cache, entry("q", 11, namespace="default-2"))
    assert names(cache.select(Selection(resources.PODS, "default"))) == ["default/a", "default/b"]


def test_the_index_follows_the_field(cache: ResourceCache) -> None:
    on_n1 = select(resources.PODS, "", "", "spec.nodeName=n1")
    assert names(cache.select(on_n1)) == ["default/b"]
    put(cache, entry("a", 11, node="n1"))
    put(cache, entry("b", 12, node="n2"))
    assert names(cache.select(on_n1)) == ["default/a"]
    assert names(cache.at_index("n2")) == ["default/b"]
    drop(cache, "a", 13)
    drop(cache, "b", 14)
    assert not list(cache.select(on_n1))
    assert not list(cache.at_index("n2"))


async def test_a_watcher_replays_what_it_has_missed(cache: ResourceCache) -> None:
    put(cache, entry("c", 11))
    put(cache, entry("d", 12))
    drop(cache, "c", 13)
    events = await cache.watch(PODS, 11, 13).next()
    assert [(e.type, e.revision) for e in events] == [(EventType.ADDED, 12), (EventType.DELETED, 13)]
    with pytest.raises(StatusError, match=r"too old resource version: 9 \(10\)"):
        cache.watch(PODS, 9, 13)


async def test_a_node_that_resumes_is_offered_only_its_own_pods(cache: ResourceCache) -> None:
    for revision, (name, node) in enumerate([("c", "n2"), ("a", "n1"), ("d", ""), ("b", "n2")], 11):
        put(cache, entry(name, revision, node=node))
    watcher = cache.watch(select(resources.PODS, "", "", "spec.nodeName=n1"), 10, 14)
    assert len(watcher._backlog) == 2
    assert [(e.type, e.revision) for e in await watcher.next()] == [(EventType.ADDED, 12), (EventType.DELETED, 14)]


async def test_events_dropped_from_the_ring_buffer_cannot_be_replayed(
    cache: ResourceCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(history, "RING_BYTES", 4000)
    for revision in range(11, 31):
        put(cache, entry("c", revision, text="x" * 50))
    floor = cache.recent.floor
    assert 20 < floor < 30
    assert len(await cache.watch(PODS, floor, 30).next()) == 30 - floor


def test_busy_resources_share_one_budget_and_leave_quiet_ones_their_history() -> None:
    quiet, *busy = caches = [ResourceCache(resources.PODS) for _ in range(4)]
    put(quiet, entry("a", 1))
    for revision in range(2, 400):
        put(busy[revision % 3], entry("a", revision, text="x" * 100_000))
    history.trim([each.recent for each in caches])
    assert history.TOTAL_BYTES - 110_000 < sum(each.recent.size for each in caches) <= history.TOTAL_BYTES
    floors = [each.recent.floor for each in busy]
    assert max(floors) - min(floors) == 2, "the oldest changes go first, whichever resource has them"
    assert [event.revision for event in quiet.recent.since(0)] == [1]


def test_a_packed_event_reads_and_matches_like_a_plain_one() -> None:
    document = {"metadata": {"name": "e"}, "involvedObject": {"name": "web"}, "type": "Warning", "message": "ä" * 9000}
    event = PackedEvent(Entry(b"key", "default", "e", msgspec.json.encode(document), 1))
    assert event.document() == document
    selectors = ("type=Warning", "involvedObject.name=web,type!=Normal", "involvedObject.name=e", "reason=")
    assert [select(resources.EVENTS, "", "", text).matches(event) for text in selectors] == [True, True, False, True]


async def test_selector_transitions_become_added_and_deleted_events(cache: ResourceCache) -> None:
    watcher = cache.watch(select(resources.PODS, "default", "app=x", ""), 10, 10)
    put(cache, entry("a", 11, app="x", more="y"))
    put(cache, entry("a", 12, app="other"))
    put(cache, entry("a", 13, app="x"))
    put(cache, entry("unrelated", 14, app="other"))
    put(cache, entry("elsewhere", 15, namespace="aaa", app="x"))
    drop(cache, "a", 16)
    events = await watcher.next()
    assert [(e.type, e.revision) for e in events] == [
        (EventType.MODIFIED, 11),
        (EventType.DELETED, 12),
        (EventType.ADDED, 13),
        (EventType.DELETED, 16),
    ]
    left = msgspec.json.decode(events[1].object)["metadata"]
    assert left["labels"] == {"app": "x", "more": "y"}
    assert left["resourceVersion"] == "12"


async def test_node_watchers_are_matched_only_against_their_pods(cache: ResourceCache) -> None:
    watcher = cache.watch(select(resources.PODS, "", "", "spec.nodeName=n1"), 10, 10)
    put(cache, entry("c", 11, node="n2"))
    put(cache, entry("c", 12, node="n1"))
    put(cache, entry("c", 13, node="n2"))
    events = await watcher.next()
    assert [(e.type, e.revision) for e in events] == [(EventType.ADDED, 12), (EventType.DELETED, 13)]
    cache.unwatch(watcher)
    assert not list(cache.watchers())


async def test_bookmarks_come_last_and_never_promise_too_much(cache: ResourceCache) -> None:
    # A client that has heard more from another API server than this one knows.
    watcher = cache.watch(PODS, 20, 10)
    watcher.bookmark(15)
    waiting = asyncio.ensure_future(watcher.next())
    await asyncio.sleep(0)
    put(cache, entry("old", 19))
    put(cache, entry("new", 21))
    watcher.bookmark(22)
    events = await waiting
    assert [(e.type, e.revision) for e in events] == [(EventType.ADDED, 21), (EventType.BOOKMARK, 22)]
