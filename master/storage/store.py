"""Reads and writes objects in the store: every write is one compare-and-swap transaction.

A transaction holds everything that must be true or become true together: the object's previous revision, its
namespace, the leader's fence, and the claims on shared values that it makes and releases.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field

from kybern.api import errors
from kybern.api.resources import Resource
from kybern.client.interface import Fence
from kybern.client.store import (
    CompactedError,
    Compare,
    Delete,
    Get,
    KeyValue,
    Operation,
    Put,
    RangeResult,
    StoreClient,
    StoreFullError,
    StoreRefusedError,
    StoreUnavailableError,
    Target,
)
from master.storage import keys
from master.storage.entry import Entry, from_store
from master.storage.keys import Claim

# The limit per transaction, in our store and by default in etcd.
MAX_OPERATIONS = 128


@dataclass(slots=True)
class Change:
    """What one transaction does to one object; `value` None deletes it, `expected` 0 means that it must be absent."""

    key: bytes
    expected: int
    value: bytes | None
    claims: frozenset[Claim] = frozenset()
    releases: frozenset[Claim] = frozenset()
    fence: Fence | None = None
    # Other keys that must still have these revisions.
    guards: Sequence[tuple[bytes, int]] = ()
    # Fences to set, so that writes of earlier holders fail, and to remove.
    fences: Sequence[bytes] = ()
    unfences: Sequence[bytes] = ()
    # The store lease that expires the object; 0 for none.
    lease: int = 0
    # Whether it goes on at the store's quota (`master.storage.reserve`).
    reserve: bool = False


@dataclass(slots=True)
class Outcome:
    """Whether a transaction happened (`revision`), or what stood in its way."""

    done: bool
    revision: int
    current: KeyValue | None = None
    taken: frozenset[Claim] = frozenset()
    fenced: bool = False
    # Some guard's key has changed or is gone.
    guarded: bool = False
    guards: Sequence[KeyValue | None] = field(default_factory=tuple)


class LeaseEndedError(Exception):
    """A write with a lease was refused; as likely as not because the lease has ended."""


@contextmanager
def store_errors() -> Iterator[None]:
    """Maps an unreachable store to 503, and its errors to 500."""
    try:
        yield
    except StoreFullError as error:
        # Not 503: clients would try other masters, and again, before they show it.
        full = errors.internal(
            f"the store has reached its quota, so nothing can be added ({error}). Delete what is not needed, or raise "
            "quota_bytes in every master's store.yaml; `kybern status` tells more"
        )
        full.causes = (errors.Cause("", str(error), "StoreFull"),)
        raise full from error
    except StoreUnavailableError as error:
        raise errors.unavailable(f"the store is not responding: {error}") from error
    except StoreRefusedError as error:
        raise errors.internal(f"the store refuses the request: {error}") from error


class Storage:
    """Objects in the store. Every method raises StatusError 503 when the store cannot answer."""

    def __init__(self, store: StoreClient) -> None:
        self.store = store
        # Told the loop time at which a read or a write began, and the store's revision at some moment after that.
        self.on_revision: Callable[[float, int], None] = lambda _began, _revision: None

    async def revision(self) -> int:
        """The store's current revision; concurrent callers share one request."""
        with store_errors():
            return await self.store.revision()

    async def read(self, resource: Resource, namespace: str, name: str) -> Entry | None:
        """An object as of now."""
        began = asyncio.get_running_loop().time()
        with store_errors():
            page = await self.store.range(keys.object_key(resource, namespace, name))
        self.on_revision(began, page.revision)
        return from_store(page.items[0], namespace, name) if page.items else None

    async def range(self, start: bytes, end: bytes | None, *, limit: int = 0, revision: int = 0) -> RangeResult:
        """Keys in order; StatusError 410 when the revision is no longer kept."""
        try:
            with store_errors():
                return await self.store.range(start, end, limit=limit, revision=revision)
        except CompactedError as error:
            raise errors.expired(
                f"The provided resource version is too old: {revision} ({error.compact_revision})"
            ) from error

    async def commit(self, change: Change) -> Outcome:
        """Make a change, or find out why it cannot be made.

        Raises:
            LeaseEndedError: when the store refuses a change with a lease; another lease may help.
        """
        compares = [Compare(change.key, Target.MOD_REVISION, change.expected)]
        compares += [Compare(c.key, Target.VERSION, 0) for c in change.claims]
        compares += [Compare(key, Target.MOD_REVISION, revision) for key, revision in change.guards]
        if change.fence is not None:
            compares.append(Compare(keys.fence_key(change.fence), Target.MOD_REVISION, change.fence.revision))
        operations, releases = _operations(change), [Delete(claim.key) for claim in change.releases]
        room = max(MAX_OPERATIONS - len(operations), 0)
        began = asyncio.get_running_loop().time()
        with store_errors():
            try:
                result = await self.store.txn(compares, [*operations, *releases[:room]], _reads_on_failure(change))
            except StoreRefusedError as error:
                if change.lease:
                    raise LeaseEndedError from error
                raise
        if result.succeeded:
            self.on_revision(began, result.revision)
            # Releasing late is safe: a crash in between leaves values reserved, but never shared.
            for at in range(room, len(releases), MAX_OPERATIONS):
                with store_errors():
                    await self.store.txn((), releases[at : at + MAX_OPERATIONS])
            return Outcome(True, result.revision)
        return _failed_outcome(change, result.revision, result.reads)


def _operations(change: Change) -> list[Operation]:
    operations: list[Operation] = []
    if change.value is None:
        operations.append(Delete(change.key))
    else:
        operations.append(Put(change.key, change.value, change.lease, change.reserve))
    operations += [Put(c.key, change.key) for c in change.claims]
    operations += [Put(key, change.key) for key in change.fences]
    operations += [Delete(key) for key in change.unfences]
    return operations


def _reads_on_failure(change: Change) -> list[Operation]:
    read_keys = [change.key, *(key for key, _ in change.guards), *(c.key for c in change.claims)]
    if change.fence is not None:
        read_keys.append(keys.fence_key(change.fence))
    return [Get(key) for key in read_keys]


def _failed_outcome(change: Change, revision: int, reads: Sequence[KeyValue | None]) -> Outcome:
    current, guards = reads[0], reads[1 : 1 + len(change.guards)]
    at = 1 + len(change.guards)
    taken = frozenset(c for c, r in zip(change.claims, reads[at : at + len(change.claims)], strict=True) if r)
    fenced = False
    if change.fence is not None:
        last = reads[-1]
        fenced = (last.mod_revision if last else 0) != change.fence.revision
    moved = any((r.mod_revision if r else 0) != g[1] for r, g in zip(guards, change.guards, strict=True))
    return Outcome(False, revision, current, taken, fenced, moved, guards)
