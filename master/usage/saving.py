"""Keeps the histories of usage and requests in a file, so that they survive a restart of the master.

The file is written when the master stops. Against crashes it is also written while the master runs, but only as often
as `DAILY_BYTES` allows: an idle master must not wear out an SD card.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.clock import Clock
from kybern.sites import Site
from kybern.struct import Frozen
from master.usage.history import SavedHistory, Subject
from master.usage.scraper import Scraper

log = logging.getLogger(__name__)

FILE = "usage-history"
DAILY_BYTES = 1_000_000
MIN_INTERVAL = 3600.0
_DAY = 86_400
# What a write costs besides its data: whole blocks, the directory and the journal.
_OVERHEAD = 32 * 1024


class _Saved(Frozen):
    # A machine that was reset must not show its new cluster the pods of the old one.
    cluster: str
    usage: SavedHistory
    sites: SavedHistory


class HistoryFile:
    """The file of one master. `cluster` identifies the cluster."""

    def __init__(self, path: Path, cluster: str, scraper: Scraper, clock: Clock) -> None:
        self._path = path
        self._cluster = cluster
        self._scraper = scraper
        self._clock = clock

    async def load(self) -> None:
        """Take over what was saved; call it before the scraper runs. A file that cannot be used is only logged."""
        try:
            saved = await asyncio.to_thread(self._read)
            if saved.cluster == self._cluster:
                now = self._clock.now().timestamp()
                self._scraper.history.restore(saved.usage, Subject._make, now)
                self._scraper.sites.history.restore(saved.sites, Site._make, now)
        except FileNotFoundError:
            pass
        except (OSError, zlib.error, msgspec.DecodeError, ValueError, TypeError) as error:
            log.warning("the usage history begins anew, because %s cannot be read: %s", self._path, error)

    async def run(self) -> None:
        """Save until cancelled, and once more then."""
        waited, size = 0.0, 0
        try:
            while True:
                await asyncio.sleep(MIN_INTERVAL)
                waited += MIN_INTERVAL
                if _affordable(size, waited) and (saved := self._snapshot()) is not None:
                    data = await asyncio.to_thread(_encode, saved)
                    size = len(data)
                    if _affordable(size, waited):
                        await asyncio.to_thread(self._write, data)
                        waited = 0.0
        finally:
            if (saved := self._snapshot()) is not None:
                self._write(_encode(saved))

    def _snapshot(self) -> _Saved | None:
        usage, sites = self._scraper.history.saved(), self._scraper.sites.history.saved()
        return _Saved(self._cluster, usage, sites) if usage.subjects or sites.subjects else None

    def _read(self) -> _Saved:
        return msgspec.msgpack.decode(zlib.decompress(self._path.read_bytes()), type=_Saved)

    def _write(self, data: bytes) -> None:
        try:
            atomic_file.write(self._path, data)
        except OSError as error:
            log.warning("cannot save the usage history in %s: %s", self._path, error)


def _affordable(size: int, seconds: float) -> bool:
    return size + _OVERHEAD <= DAILY_BYTES * seconds / _DAY


def _encode(saved: _Saved) -> bytes:
    return zlib.compress(msgspec.msgpack.encode(saved), 1)
