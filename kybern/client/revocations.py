"""Keeps a daemon's `RevokedCertificates` in step with the API, and a copy of them in a file."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.api.errors import Reason, StatusError
from kybern.api.records.backups import backup_state
from kybern.api.records.users.credentials import LOCK_OUT, REVOCATIONS, REVOCATIONS_NAMESPACE, undone_revocations
from kybern.api.resources import CONFIG_MAPS
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.key import Key
from kybern.pki import utc_now
from kybern.rpc.revocations import RevokedCertificates

log = logging.getLogger(__name__)

_RETRY_INTERVAL = 5.0


class RevocationFollower:
    """Begins with the copy in `saved`, and forgets nothing, so that no restore of the store brings a credential back.

    Of several processes with one file, only the one with `saves` writes it. A master's also `repairs` the ConfigMap.
    """

    def __init__(
        self, client: Client, revoked: RevokedCertificates, saved: Path, *, saves: bool = True, repairs: bool = False
    ) -> None:
        self._client = client
        self._revoked = revoked
        self._saved = saved
        self._saves = saves
        self._repairs = repairs
        try:
            revoked.update(msgspec.json.decode(saved.read_bytes(), type=dict[str, str]))
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as error:
            log.warning("%s cannot be read, so revoked certificates work until the API answers: %s", saved, error)
        self._on_disk = revoked.current

    async def run(self) -> None:
        """Follow the API, and end the calls of revoked credentials, until cancelled."""
        informer = Informer(
            self._client,
            kinds.CONFIG_MAPS,
            namespace=REVOCATIONS_NAMESPACE,
            fields=f"metadata.name={REVOCATIONS}",
        )
        changed = asyncio.Event()
        informer.on_change(lambda old, new: changed.set())
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(informer.run(), name="revocations-informer")
            tasks.create_task(self._revoked.calls.run(), name="revoked-calls")
            await informer.synced()
            while True:
                changed.clear()
                stored = informer.get(Key(REVOCATIONS_NAMESPACE, REVOCATIONS))
                is_done = await self._apply(stored.data if stored is not None else {})
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(None if is_done else _RETRY_INTERVAL):
                        await changed.wait()

    async def _apply(self, stored: dict[str, str]) -> bool:
        """Enforce, save and repair. Returns whether all of that has worked."""
        missing = undone_revocations(self._revoked.current, stored, utc_now())
        if (revocations := stored | missing) != self._revoked.current:
            self._revoked.update(revocations)
        is_saved = not self._saves or await self._save(revocations)
        return (not (missing and self._repairs) or await self._repair(missing)) and is_saved

    async def _save(self, revocations: dict[str, str]) -> bool:
        if revocations != self._on_disk:
            try:
                await asyncio.to_thread(atomic_file.write, self._saved, msgspec.json.encode(revocations), mode=0o600)
            except OSError as error:
                log.warning("%s cannot be written: %s", self._saved, error)
                return False
            self._on_disk = revocations
        return True

    async def _repair(self, missing: dict[str, str]) -> bool:
        try:
            # First, because nothing says afterwards that the store has the thief's destination and password again.
            if LOCK_OUT in missing:
                await self._add(backup_state.NAME, {backup_state.HELD_EVERYWHERE: "true"})
            await self._add(REVOCATIONS, missing)
        except StatusError as error:
            log.warning("the store lacks %d revocations, which cannot be written back yet: %s", len(missing), error)
            return False
        log.info("wrote back %d revocations that the store had lost", len(missing))
        return True

    async def _add(self, name: str, data: dict[str, str]) -> None:
        try:
            await self._client.patch(CONFIG_MAPS, name, {"data": data}, REVOCATIONS_NAMESPACE)
        except StatusError as error:
            if error.reason != Reason.NOT_FOUND:
                raise
            await self._client.create(CONFIG_MAPS, {"metadata": {"name": name}, "data": data}, REVOCATIONS_NAMESPACE)
