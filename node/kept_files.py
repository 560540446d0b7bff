"""Files that the agent writes again when something else has changed or removed them. All of it blocks."""

from __future__ import annotations

import contextlib
import logging
import os
import stat
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from kybern import atomic_file

log = logging.getLogger(__name__)

# Seconds between two comparisons of such files with what was written.
RESTORE_INTERVAL = 30.0

Stamp = tuple[int, int, int] | None


def stamp(path: Path | str) -> Stamp:
    """A value that changes with a file's content, mode or owner; None if there is no file. No content is read."""
    try:
        status = os.lstat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns


class _Kept(NamedTuple):
    data: bytes
    mode: int
    stamp: Stamp


class KeptFiles:
    """Remembers what it has written. Its methods raise OSError, and their calls must not overlap."""

    def __init__(self) -> None:
        self._files: dict[Path, _Kept] = {}

    def write(self, path: Path, data: bytes, mode: int = 0o600) -> bool:
        """Make a file hold this from now on. Returns whether it had to be written."""
        if self._files.get(path) == (data, mode, stamp(path)):
            return False
        differs = write_if_different(path, data, mode)
        self._files[path] = _Kept(data, mode, stamp(path))
        return differs

    def adopt(self, path: Path, data: bytes, mode: int = 0o600) -> None:
        """Keep a file that an earlier process has written, and that holds this."""
        self._files[path] = _Kept(data, mode, stamp(path))

    def forget(self, is_obsolete: Callable[[Path], bool]) -> None:
        """Leave these files alone from now on."""
        self._files = {path: kept for path, kept in self._files.items() if not is_obsolete(path)}

    def is_intact(self) -> bool:
        """Whether `restore` has nothing to do. For a few files, this is too short to need a thread."""
        return all(stamp(path) == kept.stamp for path, kept in self._files.items())

    def restore(self) -> None:
        """Write the files again that differ."""
        for path, kept in list(self._files.items()):
            if self.write(path, kept.data, kept.mode):
                log.warning("%s had been changed or removed, and is written again", path)


def write_if_different(path: Path, data: bytes, mode: int) -> bool:
    """Replace a file atomically unless it has this content and mode. Returns whether it did, and raises OSError."""
    with contextlib.suppress(OSError):
        status = path.stat()
        if (status.st_mode, status.st_size) == (stat.S_IFREG | mode, len(data)) and path.read_bytes() == data:
            return False
    atomic_file.write(path, data, mode=mode)
    return True
