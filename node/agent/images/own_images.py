"""The images that the agent has pulled or run. Reads and writes one file in `data_dir`.

The host's users may share the runtime, and an image that they have built may exist nowhere else.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable
from pathlib import Path

import msgspec

from kybern import atomic_file
from node.volumes.interface import Blocking

log = logging.getLogger(__name__)


class OwnImages:
    """A set of image ids that survives restarts. No method raises: a lost entry only keeps an image on the disk."""

    def __init__(self, path: Path, blocking: Blocking) -> None:
        self._path = path
        self._blocking = blocking
        self._ids: frozenset[str] = frozenset()
        # What the file holds; None until it has been read.
        self._stored: frozenset[str] | None = None
        self._lock = asyncio.Lock()

    async def update(self, add: Iterable[str] = (), remove: Iterable[str] = ()) -> frozenset[str]:
        """Change the set, and return it. A write that fails, as on a full disk, is repeated by the next call."""
        async with self._lock:
            if self._stored is None:
                self._ids = self._stored = await self._read()
            self._ids = self._ids.difference(remove).union(add)
            if self._ids != self._stored:
                data = msgspec.json.encode(sorted(self._ids))
                try:
                    await self._blocking(lambda: atomic_file.write(self._path, data))
                    self._stored = self._ids
                except OSError as error:
                    log.warning("cannot write %s: %s", self._path, error)
            return self._ids

    async def _read(self) -> frozenset[str]:
        try:
            return msgspec.json.decode(await self._blocking(self._path.read_bytes), type=frozenset[str])
        except FileNotFoundError:
            return frozenset()
        except (OSError, msgspec.MsgspecError, UnicodeDecodeError) as error:
            log.warning("cannot read %s, so the images that no pod uses now will not be removed: %s", self._path, error)
            return frozenset()
