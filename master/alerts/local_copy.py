"""A file with the alerts and their setup, which lets a master send alerts after starting while the store is down.

The file is kept with the master's private keys, and is encrypted if Secrets are encrypted in the store.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.client.encrypted import Keyring
from kybern.struct import Frozen
from master.alerts.model import Alert
from master.alerts.setup import Setup

log = logging.getLogger(__name__)

# This store key selects the encryption key for Secrets. No real object can have this name.
_AS_IF_STORED_AT = b"/registry/secrets/kube-system/(alerts)"


class Saved(Frozen):
    """The content of the local file: the setup, the alerts as last read from the store, and the unsaved changes."""

    setup: Setup
    stored: dict[str, Alert]
    unsaved: dict[str, Alert]


def encrypt(path: Path, keyring: Keyring) -> None:
    """Encrypt the file if it was written before Secrets were encrypted. Blocks, and raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        data = path.read_bytes()
        if (sealed := keyring.seal_if_plain(_AS_IF_STORED_AT, data)) != data:
            atomic_file.write(path, sealed)


class LocalCopy:
    """Reads and writes the file with a master's copy of the alerts and their setup.

    No method raises, because alerts must work without the file, for example to report that the disk has failed.
    """

    def __init__(self, path: Path, keyring: Keyring) -> None:
        self._path = path
        self._keyring = keyring
        self._written: Saved | None = None
        self._failing = False

    async def read(self) -> Saved | None:
        """Return the file's content, or None if the file is missing or unreadable."""
        try:
            data = self._keyring.unseal(_AS_IF_STORED_AT, await asyncio.to_thread(self._path.read_bytes))
            self._written = msgspec.json.decode(data, type=Saved)
        except FileNotFoundError:
            pass
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("%s cannot be read and will be rewritten: %s", self._path, type(error).__name__)
        return self._written

    async def write(self, saved: Saved) -> None:
        """Replace the file atomically, unless its content is unchanged."""
        if saved == self._written:
            return
        data = self._keyring.seal(_AS_IF_STORED_AT, msgspec.json.encode(saved))
        try:
            await asyncio.to_thread(atomic_file.write, self._path, data)
        except OSError as error:
            if not self._failing:
                log.warning("%s cannot be written: %s", self._path, error)
            self._failing = True
        else:
            self._written, self._failing = saved, False

    async def remove(self) -> None:
        """Delete the file, if it exists."""
        try:
            await asyncio.to_thread(self._path.unlink, missing_ok=True)
        except OSError as error:
            log.warning("%s cannot be removed: %s", self._path, error)
