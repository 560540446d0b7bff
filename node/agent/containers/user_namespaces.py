"""The host's user and group ids that a pod with `hostUsers: false` runs as: a range that no other pod has.

The range is noted in the pod's directory, so it outlives the agent and is released with the pod.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from itertools import count
from pathlib import Path

from node.runtime.interface import IDS_PER_POD

# Above what useradd hands out in /etc/subuid (up to 600,100,000) and what systemd-nspawn picks from.
FIRST_HOST_ID = 0x7000_0000
_FILE = "first-host-id"


def allocate(pod_dir: Path) -> int:
    """The host id of the pod's root user; the same for as long as the directory exists."""
    pod_dir.mkdir(parents=True, exist_ok=True)
    lock = os.open(pod_dir.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        taken = {}
        for other in pod_dir.parent.iterdir():
            # An empty file was left by a power cut, which no container survived.
            with contextlib.suppress(FileNotFoundError, ValueError):
                taken[other] = int((other / _FILE).read_text())
        if pod_dir not in taken:
            taken[pod_dir] = next(first for first in count(FIRST_HOST_ID, IDS_PER_POD) if first not in taken.values())
            (pod_dir / _FILE).write_text(str(taken[pod_dir]))
        return taken[pod_dir]
    finally:
        os.close(lock)
