"""How many keys to read from the store at once. Its API limits a page in keys, but memory and time go by bytes."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import accumulate, islice, takewhile

from kybern.client.store import RangeResult

PAGE_BYTES = 4 << 20
# The most keeps a page of the largest objects below what one gRPC message can have (2 GiB).
MIN_KEYS = 8
MAX_KEYS = 500


def limit_after(page: RangeResult) -> int:
    """The limit for the page after this one, if its objects are about as large."""
    size = sum(len(pair.value) for pair in page.items)
    return max(MIN_KEYS, min(MAX_KEYS, 4 * len(page.items), len(page.items) * PAGE_BYTES // max(size, 1)))


def limit_for(sizes: Iterable[int]) -> int:
    """The limit for a page whose objects are expected to have these sizes."""
    totals = accumulate(islice(sizes, MAX_KEYS))
    return max(MIN_KEYS, sum(1 for _ in takewhile(PAGE_BYTES.__ge__, totals)))
