"""Counts the stored objects by their encryption key, and rewrites them with the current key.

`kybern encryption status` and `kybern encryption rewrite` call this on a master. It talks directly to the store
(Kybern's etcd), because the API does not show which key has encrypted an object. The `Keyring` holds the keys of the
master's encryption file. To seal a value is to encrypt it, and a value is stale if it is not stored as a new write
would store it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator

import msgspec

from kybern.client.encrypted import REGISTRY, Keyring, problem, sealed_with
from kybern.client.etcd import EtcdClient
from kybern.client.store import (
    Compare,
    Get,
    KeyValue,
    Put,
    StoreClient,
    StoreRefusedError,
    StoreUnavailableError,
    Target,
    prefix_end,
)
from kybern.config import encryption as keys
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.errors import UserError

_PAGE_SIZE = 500


class RewriteSummary(msgspec.Struct):
    """The number of objects for each key, and how many were rewritten."""

    keys: Counter[str] = msgspec.field(default_factory=Counter)
    rewritten: int = 0
    problems: list[str] = []


async def scan_store(config: MasterConfig, *, rewrite: bool) -> RewriteSummary:
    """Connect to this master's store, and count or re-encrypt the stored objects."""
    try:
        keyring = Keyring(keys.read(config.encryption) if config.encryption is not None else ())
    except StartupError as error:
        raise UserError(str(error)) from error
    store = EtcdClient(config.store, config.store_tls)
    try:
        return await reencrypt(store, keyring, rewrite=rewrite)
    except (StoreUnavailableError, StoreRefusedError) as error:
        raise UserError(f"the store does not answer: {error}") from error
    finally:
        await store.close()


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
    start = REGISTRY
    while True:
        page = await store.range(start, prefix_end(REGISTRY), limit=_PAGE_SIZE)
        for pair in page.items:
            yield pair
        if not page.more:
            return
        start = page.items[-1].key + b"\0"
