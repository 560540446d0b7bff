"""Keeps a daemon's `RevokedCertificates` in step with the API, and a copy of them in a file."""

from __future__ import annotations

import asyncio
import logging
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.api.helpers.credentials import REVOCATIONS, REVOCATIONS_NAMESPACE
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client
from kybern.key import Key
from kybern.rpc.revocations import RevokedCertificates

log = logging.getLogger(__name__)


class RevocationFollower:
    """Begins with the copy in `saved`, so that a start without the API brings no certificate back.

    Of several processes with one file, only the one with `saves` writes it.
    """

    def __init__(self, client: Client, revoked: RevokedCertificates, saved: Path, *, saves: bool = True) -> None:
        self._client = client
        self._revoked = revoked
        self._saved = saved
        self._saves = saves
        try:
            revoked.update(msgspec.json.decode(saved.read_bytes(), type=dict[str, str]))
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as error:
            log.warning("%s cannot be read, so revoked certificates work until the API answers: %s", saved, error)

    async def run(self) -> None:
        """Follow the API, and end the calls of revoked credentials, until cancelled."""
        informer = Informer(
            self._client,
            kinds.CONFIG_MAPS,
            namespace=REVOCATIONS_NAMESPACE,
            fields=f"metadata.name={REVOCATIONS}",
            # Legacy (0.2.0): its masters do not let nodes read this ConfigMap.
            may_be_forbidden=True,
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
                await self._apply(stored.data if stored is not None else {})
                await changed.wait()

    async def _apply(self, revocations: dict[str, str]) -> None:
        if revocations == self._revoked.current:
            return
        self._revoked.update(revocations)
        if self._saves:
            try:
                await asyncio.to_thread(atomic_file.write, self._saved, msgspec.json.encode(revocations), mode=0o600)
            except OSError as error:
                log.warning("%s cannot be written: %s", self._saved, error)
