"""Asks whether a file is there, for code that creates, replaces or deletes data by the answer.

From Python 3.14 on, the methods of `Path` answer False when the disk fails. These functions raise OSError instead.
"""

from __future__ import annotations

import errno
import stat
from pathlib import Path


def exists(path: Path) -> bool:
    """Whether the path leads to anything."""
    return _mode(path) != 0


def is_dir(path: Path) -> bool:
    """Whether the path leads to a directory."""
    return stat.S_ISDIR(_mode(path))


def is_file(path: Path) -> bool:
    """Whether the path leads to a regular file."""
    return stat.S_ISREG(_mode(path))


def _mode(path: Path) -> int:
    try:
        return path.stat().st_mode
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return 0
        raise
