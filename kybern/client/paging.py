"""Reads a range of the store's keys in pages, so that memory does not follow the size of the range."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from kybern.client.store import RangeResult

# An external etcd does not bound a page in bytes. This many of the largest objects still fit into one gRPC message.
MAX_KEYS = 500


class _Reader(Protocol):
    async def range(self, start: bytes, end: bytes | None, *, limit: int, revision: int) -> RangeResult: ...


async def pages(store: _Reader, start: bytes, end: bytes, revision: int = 0) -> AsyncIterator[RangeResult]:
    """The keys in [start, end) at one revision: this one, or else that of the first page. There is at least one page.

    Raises:
        CompactedError: when the store forgets the revision meanwhile.
    """
    while True:
        page = await store.range(start, end, limit=MAX_KEYS, revision=revision)
        yield page
        if not page.more:
            return
        start, revision = page.items[-1].key + b"\0", revision or page.revision
