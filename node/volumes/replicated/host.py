"""Runs the commands and accesses the files with which DRBD is controlled. Tests substitute a virtual machine."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

from typing_extensions import override

from kybern import atomic_file, command
from kybern.command import CommandResult
from node.volumes.interface import SECTOR_SIZE, Host, run_in_thread

_TIMEOUT = 600.0


class ThisHost(Host):
    """The implementation of `Host` that runs commands and accesses files on the agent's own machine."""

    @override
    async def run(self, *words: str, check: bool = True) -> CommandResult:
        """Run a command on this machine in a thread, and return its result."""
        # A thread is used because a program that waits for a frozen device cannot be killed, and must not hold up a
        # cancellation.
        return await run_in_thread(lambda: command.run(words, timeout=_TIMEOUT, check=check))

    @override
    async def read(self, path: str) -> str:
        """Return a file's text, or an empty string if the file does not exist."""

        def read() -> str:
            try:
                return Path(path).read_text(errors="surrogateescape")
            except FileNotFoundError:
                return ""

        return read() if path == "/proc/drbd" else await run_in_thread(read)

    @override
    async def write(self, path: str, text: str) -> None:
        """Write a file: directly under /sys, and atomically elsewhere."""
        if path.startswith("/sys/"):
            await run_in_thread(lambda: Path(path).write_text(text))
        else:
            await run_in_thread(lambda: _replace(Path(path), text.encode()))


def _replace(path: Path, data: bytes) -> None:
    """Replace a file atomically. A full disk has no room for a second file, so there one sector is overwritten."""
    try:
        atomic_file.write(path, data)
    except OSError as error:
        if error.errno != errno.ENOSPC or len(data) != SECTOR_SIZE or not path.is_file():
            raise
        with path.open("r+b", buffering=0) as file:
            if os.fstat(file.fileno()).st_size != SECTOR_SIZE:
                raise
            file.write(data)
            os.fsync(file.fileno())


def has_drbd() -> bool:
    """Whether this machine has the programs for copies, and DRBD's module for its running kernel. Loads nothing."""
    if not all(map(shutil.which, ("drbdsetup", "dmsetup", "chattr", "pgrep"))):
        return False
    modules = Path("/lib/modules") / Path("/proc/sys/kernel/osrelease").read_text().strip()
    return Path("/proc/drbd").exists() or any(modules.glob("kernel/drivers/block/drbd/drbd.ko*"))
