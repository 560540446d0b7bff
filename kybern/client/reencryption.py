"""Counts the stored objects by their encryption key, rewrites them, and asks the masters to purge the old values.

`kybern encryption` and `master.encryption.keeper` call this. It talks directly to the store, because the API does not
show which key has encrypted an object. A value is stale if it is not stored as a new write would store it.

A purge removes what has been rewritten from the store's history and files. The request stays in the store, so a master
that is down carries it out when it is back.
"""

from __future__ import annotations

import secrets
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass

import msgspec

from kybern.client.encrypted import REGISTRY, Keyring, problem, sealed_with
from kybern.client.paging import MIN_KEYS, limit_after
from kybern.client.store import Compare, Delete, Get, KeyValue, Put, StoreClient, Target, prefix_end

_PREFIX = b"/kybern/encryption/"
# This key exists once the masters have rewritten the Secrets. A snapshot or a backup from before that lacks it.
_REWRITTEN = _PREFIX + b"rewritten"
# The last request for a purge, which is a random id, and by each master's name the id that it has carried out.
_REQUEST = _PREFIX + b"purge"
_PURGED = _PREFIX + b"purged/"


@dataclass(frozen=True, slots=True)
class Progress:
    """Whether the masters have rewritten the Secrets, the last request for a purge, and who has carried that out."""

    rewritten: bool
    request: KeyValue | None
    purged: frozenset[str]

    def awaits(self, master: str) -> bool:
        """Whether a master has a purge to carry out."""
        return self.request is not None and master not in self.purged


class RewriteSummary(msgspec.Struct):
    """The number of objects for each key, and how many were rewritten."""

    keys: Counter[str] = msgspec.field(default_factory=Counter)
    rewritten: int = 0
    problems: list[str] = []


async def progress(store: StoreClient) -> Progress:
    """Read how far the masters are."""
    pairs = {pair.key: pair for pair in (await store.range(_PREFIX, prefix_end(_PREFIX))).items}
    request = pairs.get(_REQUEST)
    answers = (
        key for key, pair in pairs.items() if key.startswith(_PURGED) and request and pair.value == request.value
    )
    return Progress(_REWRITTEN in pairs, request, frozenset(key.removeprefix(_PURGED).decode() for key in answers))


async def request_purge(store: StoreClient) -> None:
    """Ask all masters to purge what has been rewritten until now."""
    await store.txn([], [_new_request()])


async def record_rewritten(store: StoreClient) -> None:
    """Record that the masters have rewritten the Secrets, and request a purge, unless another master has done so."""
    await store.txn([Compare(_REWRITTEN, Target.VERSION, 0)], [Put(_REWRITTEN, b"true", reserve=True), _new_request()])


async def forget_rewritten(store: StoreClient) -> None:
    """Have the masters rewrite the Secrets again."""
    await store.txn([], [Delete(_REWRITTEN)])


async def record_purged(store: StoreClient, master: str, request: KeyValue) -> None:
    """Record that a master has carried a request out."""
    await store.txn([], [Put(_PURGED + master.encode(), request.value, reserve=True)])


def _new_request() -> Put:
    return Put(_REQUEST, secrets.token_hex(8).encode(), reserve=True)


async def reencrypt(store: StoreClient, keyring: Keyring, *, rewrite: bool) -> RewriteSummary:
    """Count the stored objects by their key, and with `rewrite` re-encrypt those that do not use the current key.

    An object that changes meanwhile is skipped, and counted under the key that its writer has used. That is an old key
    if the writer is a master that has not been restarted, and then the old key must not be removed yet.
    """
    summary = RewriteSummary()
    async for pair in _objects(store):
        plain = keyring.unseal(pair.key, pair.value)
        if reason := problem(plain):
            summary.problems.append(f"{pair.key.decode(errors='replace')}: {reason}")
            summary.keys[sealed_with(pair.value)] += 1
            continue
        value = pair.value
        if keyring.stale(pair.key, value):
            if rewrite:
                value = keyring.seal(pair.key, plain)
                unchanged = Compare(pair.key, Target.MOD_REVISION, pair.mod_revision)
                result = await store.txn([unchanged], [Put(pair.key, value, pair.lease)], [Get(pair.key)])
                if not result.succeeded:
                    summary.keys.update(sealed_with(newer.value) for newer in result.reads if newer is not None)
                    continue
            summary.rewritten += 1
        summary.keys[sealed_with(value)] += 1
    return summary


async def _objects(store: StoreClient) -> AsyncIterator[KeyValue]:
    start, limit = REGISTRY, MIN_KEYS
    while True:
        page = await store.range(start, prefix_end(REGISTRY), limit=limit)
        for pair in page.items:
            yield pair
        if not page.more:
            return
        start, limit = page.items[-1].key + b"\0", limit_after(page)
