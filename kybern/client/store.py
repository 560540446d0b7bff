"""The control plane's interface to its key-value store: a subset of etcd v3.

Implementations: `kybern.client.etcd` (kybern-store or a real etcd, over gRPC) and `kybern.client.memory_store` (in
memory, for tests and simulations). Keys and values are bytes; revisions are the store's.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import accumulate
from typing import Protocol

from kybern.struct import Frozen

PAGE_BYTES = 2 << 20
# The gRPC header with which a client asks kybern-store for such pages. Other clients get as many keys as from etcd.
SHORT_PAGES = "kybern-short-pages"


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key as of one revision. `version` counts its changes since it was created; 0 marks a deletion."""

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


class Target(Enum):
    """What a comparison looks at."""

    VERSION = "version"
    CREATE_REVISION = "create_revision"
    MOD_REVISION = "mod_revision"
    VALUE = "value"


class Compare(Frozen):
    """Holds when the key's `target` equals `expected`; a key that is absent has version and revisions 0."""

    key: bytes
    target: Target
    expected: int | bytes


class Put(Frozen):
    """Set a key; the key is deleted when `lease` (0: none) expires.

    With `reserve`, its transaction is done also when the store is at its quota. etcd has no such reserve.
    """

    key: bytes
    value: bytes
    lease: int = 0
    reserve: bool = False


class Delete(Frozen):
    """Delete a key; nothing happens when it is absent."""

    key: bytes


class Get(Frozen):
    """Read a key as of the transaction."""

    key: bytes


Operation = Put | Delete | Get


@dataclass(frozen=True, slots=True)
class TxnResult:
    """A transaction's result. `revision` is the store's revision after it, and that of any writes.

    `reads` has an entry for every Get of the branch that was taken, in order; None for an absent key.
    """

    succeeded: bool
    revision: int
    reads: Sequence[KeyValue | None]


@dataclass(frozen=True, slots=True)
class RangeResult:
    """Sorted keys as of `revision`. `more` is set if `limit` truncated them; `count` is the total."""

    items: Sequence[KeyValue]
    revision: int
    more: bool = False
    count: int = 0


@dataclass(frozen=True, slots=True)
class Change:
    """One change of a key. `value.version` is 0 for a deletion; `previous` is what the key was before."""

    value: KeyValue
    previous: KeyValue | None

    @property
    def deleted(self) -> bool:
        """Whether the key was deleted."""
        return self.value.version == 0


@dataclass(frozen=True, slots=True)
class WatchBatch:
    """Changes in order, complete up to `revision`. An empty batch is a progress notification."""

    changes: Sequence[Change]
    revision: int


class CompactedError(Exception):
    """The requested revision has been compacted."""

    def __init__(self, compact_revision: int) -> None:
        super().__init__(f"required revision has been compacted up to {compact_revision}")
        self.compact_revision = compact_revision


class StoreUnavailableError(Exception):
    """The store cannot answer now (no leader, no connection, out of space). A write may or may not have happened."""


class StoreFullError(StoreUnavailableError):
    """The store is at its quota."""


class StoreRefusedError(Exception):
    """The store rejected the request: its lease has expired, or it breaks a rule or limit."""


class StoreClient(Protocol):
    """Methods raise `StoreUnavailableError` if the store cannot answer, and `StoreRefusedError` if it will not."""

    async def revision(self) -> int:
        """The store's revision (linearizable). Concurrent callers share one request."""
        ...

    async def range(self, start: bytes, end: bytes | None = None, *, limit: int = 0, revision: int = 0) -> RangeResult:
        """Read the keys in [start, end), or only `start` if `end` is None. Linearizable if `revision` is 0.

        With a `limit`, the answer also ends with the key that brings it to PAGE_BYTES, except on an external etcd.

        Raises:
            CompactedError: when `revision` is no longer kept.
        """
        ...

    async def txn(
        self, compares: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation] = ()
    ) -> TxnResult:
        """Do `then` when every comparison holds, else `otherwise`, as one revision."""
        ...

    def watch(self, start: bytes, end: bytes, *, since: int) -> AsyncIterator[WatchBatch]:
        """The changes of the keys in [start, end) after revision `since`, with progress at least every ten seconds.

        Raises:
            CompactedError: when `since` is no longer kept.
        """
        ...

    async def request_progress(self) -> None:
        """Make every open watch of this client report its progress soon."""
        ...

    async def lease_grant(self, ttl: int) -> int:
        """A new lease of `ttl` seconds; returns its id."""
        ...

    async def lease_keep_alive(self, lease: int) -> bool:
        """Renew a lease; False if it has expired."""
        ...

    async def lease_revoke(self, lease: int) -> None:
        """Revoke a lease and delete its keys. Does nothing if it is already gone."""
        ...

    async def close(self) -> None:
        """Close the connections."""
        ...


def fitting_a_page(sizes: Iterable[int]) -> int:
    """How many values of these sizes make a page, which ends with the value that brings it to PAGE_BYTES."""
    count = 0
    for count, total in enumerate(accumulate(sizes), 1):
        if total >= PAGE_BYTES:
            return count
    return count


def prefix_end(prefix: bytes) -> bytes:
    """The first key after all keys that begin with `prefix`; one NUL byte (etcd: no bound) when there is none."""
    for at in range(len(prefix) - 1, -1, -1):
        if prefix[at] < 0xFF:
            return prefix[:at] + bytes((prefix[at] + 1,))
    return b"\0"
