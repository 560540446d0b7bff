"""Follows the node's CA file, so that the agent's port shuts out the clients of a CA that was removed from it.

The agent is not restarted for that, because its pods would have no DNS meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from cryptography import x509

from kybern import pki
from kybern.clock import until_tick
from kybern.daemon import StartupError
from kybern.tls import file_stamp

CHECK_INTERVAL = 2.0


class TrustedCas:
    """Calls `on_write` when the file has been written, and also `on_removal` when it has lost a CA."""

    def __init__(self, path: Path, on_write: Callable[[], None], on_removal: Callable[[], None]) -> None:
        self._path = path
        self._on_write = on_write
        self._on_removal = on_removal
        self._stamp = file_stamp(path)
        self._cas = set(pki.load_certificates(path))

    async def run(self) -> None:
        """Follow the file until cancelled."""
        while True:
            await asyncio.sleep(until_tick(CHECK_INTERVAL))
            self._reload()

    def accepts(self, der: bytes | None) -> bool:
        """Whether a client has no certificate, or one of a current CA. TLS does not check a resumed session again."""
        self._reload()
        return not der or any(pki.is_issued_by(ca, x509.load_der_x509_certificate(der)) for ca in self._cas)

    def _reload(self) -> None:
        if (stamp := file_stamp(self._path)) == self._stamp:
            return
        try:
            cas = set(pki.load_certificates(self._path))
        except StartupError:
            # TLS keeps the previous CAs too, and reports the file.
            return
        removed = self._cas - cas
        self._stamp, self._cas = stamp, cas
        self._on_write()
        if removed:
            self._on_removal()
