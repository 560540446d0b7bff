"""Legacy (0.6.0): its stand-in closes its sockets when an agent holds the data directory's lock without a mark."""

from __future__ import annotations

import contextlib
import os

FILE = "agent.lock"


def mark(descriptor: int) -> None:
    """Add a record lock to the flock(2) that every agent holds on the file."""
    with contextlib.suppress(OSError):
        os.lockf(descriptor, os.F_TLOCK, 0)
