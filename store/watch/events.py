"""Encodes each event once for all watchers.

Concatenating encoded protobuf messages merges them, so a response is just its header followed by cached events.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from kybern.pb.etcd import mvcc_pb2, watch_pb2
from kybern.process import memory
from store.mvcc.records import Record

# A change and the key's previous record, captured at dispatch because compaction cuts the chain.
Pair = tuple[Record, Record | None]

_CACHED_BYTES = 4 * 1024 * 1024
# Protobuf arenas never release memory, so a reused message is replaced after this many bytes.
_FILLED_BYTES = 256 * 1024


def key_value(record: Record) -> mvcc_pb2.KeyValue:
    """A record as a message."""
    message = mvcc_pb2.KeyValue()
    fill(message, record)
    return message


def fill(message: mvcc_pb2.KeyValue, record: Record) -> None:
    """Overwrite a message with a record.

    Reuse a message only for a while: it retains the memory of everything it has held.
    """
    message.key, message.value = record.key, record.value
    message.create_revision, message.mod_revision = record.create, record.mod
    message.version, message.lease = record.version, record.lease


class EventEncoder:
    """Encodes changes, with a bounded cache, since watchers of one range need the same events."""

    def __init__(self) -> None:
        self._cache: dict[tuple[Record, bool], bytes] = {}
        self._bytes = 0
        # Reused, because new messages cost three times as much.
        self._forms = _forms()
        self._filled = 0
        memory.register(self)

    def tidy(self) -> Iterator[None]:
        """Empty the cache, which also keeps records alive that have been compacted."""
        self._cache, self._bytes = {}, 0
        yield

    def encode(self, pair: Pair, *, with_previous: bool) -> bytes:
        """A `WatchResponse` with only this change, for concatenation."""
        record, previous = pair
        name = (record, with_previous)
        cached = self._cache.get(name)
        if cached is not None:
            return cached
        included = previous if with_previous else None
        response, event = self._forms[record.deleted, included is not None]
        fill(event.kv, record)
        if included is not None:
            fill(event.prev_kv, included)
        encoded = response.SerializeToString()
        self._filled += len(encoded)
        if self._filled > _FILLED_BYTES:
            self._forms = _forms()
            self._filled = 0
        if self._bytes + len(encoded) > _CACHED_BYTES:
            self._cache.clear()
            self._bytes = 0
        if len(encoded) <= _CACHED_BYTES // 16:
            self._cache[name] = encoded
            self._bytes += len(encoded)
        return encoded


def _forms() -> dict[tuple[bool, bool], tuple[watch_pb2.WatchResponse, mvcc_pb2.Event]]:
    """Reusable messages, by whether the change is a deletion and whether it has a previous value."""
    return {(deleted, previous): _form(deleted) for deleted in (False, True) for previous in (False, True)}


def _form(deleted: bool) -> tuple[watch_pb2.WatchResponse, mvcc_pb2.Event]:
    response = watch_pb2.WatchResponse()
    return response, response.events.add(type=mvcc_pb2.Event.DELETE if deleted else mvcc_pb2.Event.PUT)


@dataclass(frozen=True, slots=True)
class Part:
    """What one response holds: encoded events up to a revision, and whether more of that revision follows."""

    events: bytes
    revision: int
    fragment: bool


class ResponseSplitter:
    """Splits one watcher's changes into responses of about `limit` bytes.

    Without `fragment`, a revision is buffered until complete and never split.
    """

    def __init__(self, encoder: EventEncoder, *, with_previous: bool, fragment: bool, limit: int) -> None:
        self._encoder = encoder
        self._with_previous = with_previous
        self._fragment = fragment
        self._limit = limit
        # The pending response: encoded events, their size and the last revision.
        self._events: list[bytes] = []
        self._size = 0
        self._last = 0

    def add(self, pairs: Sequence[Pair], *, whole: bool) -> list[Part]:
        """Add changes and return the completed responses; `whole` means that the last revision is complete."""
        parts: list[Part] = []
        for pair in pairs:
            encoded = self._encoder.encode(pair, with_previous=self._with_previous)
            boundary = pair[0].mod != self._last
            if self._events and self._size + len(encoded) > self._limit and (boundary or self._fragment):
                parts.append(self._part(fragment=not boundary))
            self._events.append(encoded)
            self._size += len(encoded)
            self._last = pair[0].mod
        if whole and self._events:
            parts.append(self._part(fragment=False))
        return parts

    def _part(self, *, fragment: bool) -> Part:
        part = Part(b"".join(self._events), self._last, fragment)
        self._events, self._size = [], 0
        return part
