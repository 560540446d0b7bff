"""Summaries of the objects of one resource in the watch cache, updated only when the health checks run."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

import msgspec

from kybern.api import offload
from master.storage.entry import Entry

T = TypeVar("T")

# The limits on what is decoded in one iteration of the event loop, which then takes a millisecond or two.
_BATCH_BYTES = 256 * 1024
_BATCH_ITEMS = 100


class Digest(Generic[T]):
    """An incrementally updated map from the objects of one resource to a summary of each object.

    `read` computes the summary, once for each version of an object. Objects for which `read` returns None are left out.
    """

    def __init__(self, read: Callable[[Entry], T | None]) -> None:
        self._read = read
        self._source: Mapping[bytes, Entry] | None = None
        self._revision = 0
        # The summaries, by the object's key in the store.
        self.kept: dict[bytes, T] = {}

    async def refresh(self, entries: Mapping[bytes, Entry]) -> None:
        """Update the summaries of changed entries, and drop the summaries of deleted entries.

        A cache that has been refilled may have older revisions. Such a cache has a new `entries` mapping, and then all
        entries are read again.
        """
        if entries is not self._source:
            self._source, self._revision, self.kept = entries, 0, {}
        # A sorted mapping's own iteration is several times slower.
        values = dict.values(entries) if isinstance(entries, dict) else entries.values()
        known = self._revision
        changed = [entry for entry in values if entry.revision > known]
        for key in [key for key in self.kept if key not in entries]:
            del self.kept[key]
        for batch in offload.batches(changed, lambda entry: entry.length, _BATCH_BYTES, _BATCH_ITEMS):
            await asyncio.sleep(0)
            for entry in batch:
                self._take(entry)
        self._revision = max((entry.revision for entry in changed), default=known)

    def _take(self, entry: Entry) -> None:
        """Store the summary of an entry, or drop the summary if the entry is irrelevant or cannot be decoded."""
        try:
            value = self._read(entry)
        except (msgspec.DecodeError, RecursionError):
            # The controller that needs the object reports the decoding error in an event.
            value = None
        if value is None:
            self.kept.pop(entry.key, None)
        else:
            self.kept[entry.key] = value
