"""Takes this master's part in encrypting a store that has plain Secrets, as after an upgrade or a restore.

There are three steps, and each waits for all masters: write with the key that all can read with, rewrite the Secrets,
and purge the old values. Writes the encryption file, the stored objects, and the keys of `kybern.client.reencryption`.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from kybern.bootstrap import encryption_key
from kybern.client import reencryption
from kybern.client.encrypted import MasterKeyring
from kybern.client.etcd import EtcdClient
from kybern.client.store import KeyValue, StoreRefusedError, StoreUnavailableError
from kybern.clock import until_tick
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.explain.control_plane import ControlPlane, MasterReport
from master.encryption import purge

log = logging.getLogger(__name__)

_INTERVAL = 5.0
_RETRY_INTERVAL = 30.0
# Seconds for requests that are under way: a write that was encoded as plain text before the rewrite, and a list that
# still reads the history before the purge.
_GRACE = 10.0


def all_masters(plane: ControlPlane, holds: Callable[[MasterReport], object]) -> bool:
    """Whether the masters are all known, all answer, and all report this. Pure."""
    # Only a member that has a leader knows who the members are, and a learner is a master that is joining.
    is_known = any(status is not None and status.leader for status in plane.members.values()) and not plane.learners
    return is_known and all(report is not None and holds(report) for report in plane.masters.values())


class Keeper:
    """`gather` asks all masters for their reports."""

    def __init__(self, config: MasterConfig, store: EtcdClient, gather: Callable[[], Awaitable[ControlPlane]]) -> None:
        self._config = config
        self._store = store
        self._gather = gather
        self._keyring = MasterKeyring(config.encryption)
        # The member writes its whole state for a purge, so that is not repeated while only a file fails.
        self._purged_from_store: KeyValue | None = None

    async def run(self) -> None:
        """Take each step that is due, until cancelled."""
        while True:
            try:
                await self._step()
            except (StoreUnavailableError, StoreRefusedError) as error:
                log.debug("cannot look at the store's encryption: %s", error)
            except (OSError, StartupError, UserError) as error:
                log.warning("cannot finish encrypting the store, and will try again: %s", error)
                await asyncio.sleep(_RETRY_INTERVAL)
            await asyncio.sleep(until_tick(_INTERVAL))

    async def _step(self) -> None:
        if not self._keyring.encrypts_secrets:
            await self._begin_writing()
        progress = await reencryption.progress(self._store)
        if not progress.rewritten and self._keyring.encrypts_secrets:
            await self._rewrite()
        if progress.request is not None and progress.awaits(self._config.name):
            if self._purged_from_store != progress.request:
                await asyncio.sleep(_GRACE)
                await purge.purge_store(self._config, self._store, progress.request.mod_revision)
                self._purged_from_store = progress.request
            await purge.purge_files(self._config, self._keyring)
            await reencryption.record_purged(self._store, self._config.name, progress.request)
            log.info("this master has purged the values that were rewritten")

    async def _begin_writing(self) -> None:
        """Stored (0.6.0): write with the key of `encryption_key.provide`, once no master would fail to decrypt."""
        if (path := self._config.encryption) is None:
            return
        key = await asyncio.to_thread(encryption_key.waiting_key, path)
        if key is not None and all_masters(await self._gather(), lambda report: key.name in report.encryption_keys):
            # This master may have come to an encrypted cluster, and has written plain Secrets until now.
            await reencryption.forget_rewritten(self._store)
            await asyncio.to_thread(encryption_key.begin_writing, path, key)
            log.info("all masters read with the key %s, so this master now encrypts Secrets with it", key.name)

    async def _rewrite(self) -> None:
        if all_masters(await self._gather(), lambda report: report.encrypts_secrets):
            await asyncio.sleep(_GRACE)
            summary = await reencryption.reencrypt(self._store, self._keyring, rewrite=True)
            await reencryption.record_rewritten(self._store)
            log.info("the stored Secrets are encrypted; this master has rewritten %d objects", summary.rewritten)
