"""Reads a range of the store's keys in pages, so that memory does not follow the size of the range."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from kybern.client.store import PAGE_BYTES, RangeResult

# The limit of a first page, and the most for any: so many of the largest objects still fit into one gRPC message.
MIN_KEYS = 8
_MAX_KEYS = 500


def limit_after(page: RangeResult) -> int:
    """The limit for the page after this one. kybern-store bounds a page in bytes, but an external etcd does not."""
    size = sum(len(pair.value) for pair in page.items)
    return max(MIN_KEYS, min(_MAX_KEYS, 4 * len(page.items), len(page.items) * PAGE_BYTES // max(size, 1)))


class _Reader(Protocol):
    async def range(self, start: bytes, end: bytes | None, *, limit: int, revision: int) -> RangeResult: ...


async def pages(store: _Reader, start: bytes, end: bytes, revision: int = 0) -> AsyncIterator[RangeResult]:
    """The keys in [start, end) at one revision: this one, or else that of the first page. There is at least one page.

    Raises:
        CompactedError: when the store forgets the revision meanwhile.
    """
    limit = MIN_KEYS
    while True:
        page = await store.range(start, end, limit=limit, revision=revision)
        yield page
        if not page.more:
            return
        start, revision, limit = page.items[-1].key + b"\0", revision or page.revision, limit_after(page)
