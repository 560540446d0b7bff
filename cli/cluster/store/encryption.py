"""What commands on a master do with the store's encryption: count, rewrite, and wait for the masters' purge."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

from cli.shared.waiting import until
from kybern.client import reencryption
from kybern.client.encrypted import Keyring, MasterKeyring
from kybern.client.etcd import EtcdClient
from kybern.client.reencryption import RewriteSummary
from kybern.client.store import StoreRefusedError, StoreUnavailableError
from kybern.config import encryption
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.errors import UserError

_TIMEOUT = 300.0
_POLL_INTERVAL = 1.0
_SEE_LOGS = "they go on trying, and their logs of kybern-master say what is wrong"


async def scan_store(config: MasterConfig, *, rewrite: bool) -> RewriteSummary:
    """Count the stored objects by their key. With `rewrite`, re-encrypt them, and wait until no old value is left.

    Raises:
        UserError: when the keys or the store cannot be read, or a master does not purge.
    """
    async with _connected(config) as (store, keyring):
        summary = await reencryption.reencrypt(store, keyring, rewrite=rewrite)
        if rewrite:
            await reencryption.request_purge(store)
            await _until_purged(store, config.name)
        return summary


async def until_encrypted(config: MasterConfig) -> bool:
    """Wait until the masters have encrypted the Secrets and purged the plain ones. False if a user has chosen not to.

    Raises:
        UserError: when that does not end.
    """
    async with _connected(config) as (store, keyring):
        if config.encryption is not None and not (encryption.is_waiting(config.encryption) or keyring.encrypts_secrets):
            return False

        async def is_rewritten() -> bool:
            with contextlib.suppress(StoreUnavailableError):
                return (await reencryption.progress(store)).rewritten
            return False

        if not await until(is_rewritten, timeout=_TIMEOUT, every=_POLL_INTERVAL):
            raise UserError(
                "the Secrets are not encrypted yet, because a master is down, is not upgraded or has other keys",
                "see `kybern cluster status`; if the masters are well, `kybern cluster encrypt` gives them one key",
            )
        await _until_purged(store, config.name)
        return True


async def _until_purged(store: EtcdClient, own_name: str) -> None:
    members = await store.learn_members()
    # The members of an external etcd are not named after the masters.
    behind = list(members) if own_name in members else [own_name]

    async def all_have_purged() -> bool:
        nonlocal behind
        with contextlib.suppress(StoreUnavailableError):
            behind = list(filter((await reencryption.progress(store)).awaits, behind))
        return not behind

    if not await until(all_have_purged, timeout=_TIMEOUT, every=_POLL_INTERVAL):
        raise UserError(
            f"the objects are rewritten, but these masters still have old values: {', '.join(behind)}", _SEE_LOGS
        )


@contextlib.asynccontextmanager
async def _connected(config: MasterConfig) -> AsyncIterator[tuple[EtcdClient, Keyring]]:
    try:
        keyring = MasterKeyring(config.encryption)
    except StartupError as error:
        raise UserError(str(error)) from error
    store = EtcdClient(config.store, config.store_tls)
    try:
        yield store, keyring
    except (StoreUnavailableError, StoreRefusedError) as error:
        raise UserError(f"the store does not answer: {error}") from error
    finally:
        await store.close()
