"""System calls that not every Python has: portable builds, such as conda-forge's, are compiled for old systems."""

from __future__ import annotations

import os
import signal
import tempfile
from collections.abc import Callable
from typing import BinaryIO


def memory_file(name: str) -> BinaryIO:
    """A file without a path that never reaches a disk."""
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create(name, os.MFD_CLOEXEC), "w+b")
    return tempfile.TemporaryFile(prefix=name, dir="/dev/shm")


def signal_if(pid: int, number: int, is_ours: Callable[[], bool]) -> bool:
    """Send a signal to a process if `is_ours` confirms it; returns whether it was sent.

    With a pidfd, the signal cannot reach another process that gets the id just after the check.

    Raises:
        OSError: when the process is gone or may not be signalled.
    """
    if not (hasattr(os, "pidfd_open") and hasattr(signal, "pidfd_send_signal")):
        if ours := is_ours():
            os.kill(pid, number)
        return ours
    descriptor = os.pidfd_open(pid)
    try:
        if ours := is_ours():
            signal.pidfd_send_signal(descriptor, number)
        return ours
    finally:
        os.close(descriptor)
