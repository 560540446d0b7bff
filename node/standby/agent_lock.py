"""Tells agents that take sockets over from those that bind their own, by how they lock the data directory.

Legacy (0.3.0): an agent without a stand-in runs after an upgrade was rolled back, and waits for its ports to be free.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

FILE = "agent.lock"


def mark(descriptor: int) -> None:
    """Add a record lock to the flock(2) that every agent holds on the file."""
    with contextlib.suppress(OSError):
        os.lockf(descriptor, os.F_TLOCK, 0)


def is_held_unmarked(data_dir: Path) -> bool:
    """Whether a process has the lock without the mark. Trying the lock would make an agent fail that starts then."""
    file = data_dir / FILE
    try:
        with file.open("rb+") as opened:
            os.lockf(opened.fileno(), os.F_TEST, 0)
        inode = f":{file.stat().st_ino}"
        locks = [line.split() for line in Path("/proc/locks").read_text(encoding="ascii").splitlines()]
    except OSError:
        return False
    # The device that is listed is not the one that stat(2) reports on btrfs and overlayfs.
    return any(lock[1] == "FLOCK" and lock[5].endswith(inode) and _has_open(lock[4], file) for lock in locks)


def _has_open(pid: str, file: Path) -> bool:
    with contextlib.suppress(OSError):
        for descriptor in Path("/proc", pid, "fd").iterdir():
            with contextlib.suppress(OSError):
                if descriptor.readlink() == file.resolve():
                    return True
    return False
