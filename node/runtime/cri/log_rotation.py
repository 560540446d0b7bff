"""Log files of CRI runtimes are written for ever: the node exchanges those that have grown, and removes them."""

from __future__ import annotations

import contextlib
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path

from node.runtime.logs.reader import parts

# As with Docker: what is older is dropped.
MAX_BYTES = 10 * 1024 * 1024
MAX_FILES = 3
_TIME_FORMAT = "%Y%m%d-%H%M%S"


def create(path: Path) -> None:
    """Create an empty log. The runtime creates no folders, and an empty one would be cleaned up."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch(mode=0o640)


def rotate(path: Path, now: datetime) -> bool:
    """Rename a log that has grown, and drop the oldest; says whether the runtime must begin a new file."""
    try:
        if (kept := path.stat().st_size) < MAX_BYTES:
            return False
    except FileNotFoundError:
        return False
    files = parts(path)
    for number, old in enumerate(files[1:], start=2):
        with contextlib.suppress(FileNotFoundError):
            # A file that has grown far beyond its size between two looks takes the room of older ones.
            kept += old.lstat().st_size
            if number >= MAX_FILES or kept > MAX_FILES * MAX_BYTES:
                old.unlink()
    # The names give the order, so they must rise even if the clock has been set back.
    with contextlib.suppress(IndexError, ValueError):
        last = datetime.strptime(files[1].name.removeprefix(f"{path.name}."), _TIME_FORMAT).replace(tzinfo=UTC)
        now = max(now, last + timedelta(seconds=1))
    path.rename(path.with_name(f"{path.name}.{now.astimezone(UTC):{_TIME_FORMAT}}"))
    return True


def remove(path: Path) -> None:
    """Remove a container's log, and the folders above it that are empty then (its own and its pod's)."""
    for file in parts(path):
        file.unlink(missing_ok=True)
    for folder in (path.parent, path.parent.parent):
        try:
            folder.rmdir()
        except OSError:
            return


def remove_all(folder: Path) -> None:
    """Remove a pod's folder, with the logs of containers that were never created or that somebody else removed."""
    shutil.rmtree(folder, ignore_errors=True)
