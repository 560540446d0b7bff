"""Changes that go to every node are encoded once, and each watch still gets its own view."""

from __future__ import annotations

from kybern.client.interface import EventType, WatchEvent
from kybern.pb.v1 import objects_pb2 as pb
from master.apiserver.grpc import watch_responses
from master.apiserver.grpc.watch_responses import MAX_SHARED_BYTES, SharedEvents, watch_response

EVENTS = [
    WatchEvent(EventType.ADDED, b'{"a":1}', 5),
    WatchEvent(EventType.DELETED, b'{"a":2}', 6),
    WatchEvent(EventType.BOOKMARK, b"{}", 6),
]


async def test_shared_events_are_encoded_once_and_give_the_same_message(monkeypatch):
    shared, plain = SharedEvents(), await watch_response(EVENTS, pb.ENCODING_JSON, None)
    assert await watch_response(EVENTS, pb.ENCODING_JSON, shared) == plain
    monkeypatch.delattr(watch_responses, "_json_response")
    assert list(shared.response(EVENTS[:2]).events) == plain.events[:2]


def test_another_view_of_the_same_revision_is_not_mistaken_for_it():
    shared = SharedEvents()
    shared.response([WatchEvent(EventType.ADDED, b'{"spec":"secret"}', 5)])
    assert shared.response([WatchEvent(EventType.ADDED, b"{}", 5)]).events[0].object.json == b"{}"


def test_shared_events_take_bounded_memory():
    shared = SharedEvents()
    for revision in range(20):
        shared.response([WatchEvent(EventType.MODIFIED, b"x" * (1 << 20), revision)])
        assert 0 < shared.size <= MAX_SHARED_BYTES
