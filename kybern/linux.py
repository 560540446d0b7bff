"""Interfaces of Linux that Python lacks, or has only in some builds: conda-forge's are compiled for old systems.

The numbers of Linux are here too. A command may run on macOS, whose `signal` and `errno` have other ones.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import stat
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from ipaddress import IPv4Address
from pathlib import Path
from typing import BinaryIO

# These are the same on x86-64 and arm64.
_AT_FDCWD = -100
_RENAME_EXCHANGE = 2
_SYS_PIDFD_SEND_SIGNAL = 424
_SYS_PIDFD_OPEN = 434
O_PATH = 0o10000000
O_TMPFILE = 0o20000000 | os.O_DIRECTORY
F_SETPIPE_SZ = 1031
ETIME = 62
ETIMEDOUT = 110
ECONNREFUSED = 111
EDQUOT = 122
_CLOCK_BOOTTIME = 7
# macOS has these two the other way round.
SEEK_DATA: int = getattr(os, "SEEK_DATA", 3)
SEEK_HOLE: int = getattr(os, "SEEK_HOLE", 4)
_STANDARD_SIGNALS = (
    "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP TTIN TTOU URG "
    "XCPU XFSZ VTALRM PROF WINCH IO PWR SYS"
)
SIGNALS = {n: f"SIG{name}" for n, name in (*enumerate(_STANDARD_SIGNALS.split(), 1), (34, "RTMIN"), (64, "RTMAX"))}


def describe_errno(number: int) -> str:
    """The text of an error number that a Linux machine has reported. Other systems share only the oldest numbers."""
    is_shared = number <= errno.ERANGE and number != 11
    return os.strerror(number) if sys.platform == "linux" or is_shared else f"Linux's error {number}"


def seconds_since_boot() -> float:
    """Linux's CLOCK_BOOTTIME, which also counts the time of a suspension."""
    return time.clock_gettime(_CLOCK_BOOTTIME)


def memory_file(name: str) -> BinaryIO:
    """A file without a path that, on Linux, never reaches a disk."""
    if hasattr(os, "memfd_create"):
        return os.fdopen(os.memfd_create(name, os.MFD_CLOEXEC), "w+b")
    return tempfile.TemporaryFile(prefix=name, dir="/dev/shm" if sys.platform == "linux" else None)  # noqa: S108


@contextmanager
def pinned(directory: Path, names: Sequence[str]) -> Iterator[Path]:
    """A path that keeps naming what is now at `directory/NAME/NAME...`. No link among the names is followed.

    Raises:
        OSError: when it is missing, or a name before the last is no directory.
    """
    held = os.open(directory, O_PATH)
    try:
        for name in names:
            parent, held = held, os.open(name, O_PATH | os.O_NOFOLLOW, dir_fd=held)
            os.close(parent)
        if stat.S_ISLNK(os.fstat(held).st_mode):
            raise OSError(errno.ELOOP, "Is a symbolic link", names[-1])
        yield Path(f"/proc/self/fd/{held}")
    finally:
        os.close(held)


def open_regular(directory: Path, name: str, flags: int = os.O_RDONLY) -> BinaryIO:
    """Open a regular file where others can write. No link in the relative path `name` is followed.

    It is looked at before it is opened: opening a FIFO blocks, and opening a device may act on it.

    Raises:
        OSError: when it is anything else, or somebody holds a lease on it.
    """
    *folders, last = name.split("/")
    with pinned(directory, folders) as folder:
        if flags & os.O_CREAT:
            with suppress(FileExistsError):
                (folder / last).touch(0o644, exist_ok=False)
        with pinned(folder, [last]) as file:
            if not file.is_file():
                raise OSError(errno.EINVAL, "Not a regular file", name)
            descriptor = os.open(file, flags & ~os.O_CREAT | os.O_NONBLOCK)
    return os.fdopen(descriptor, "r+b") if flags & os.O_RDWR else os.fdopen(descriptor, "rb")


def sync_file_system(descriptor: int) -> None:
    """Write out the file system of an open file. One flush for each file would take minutes for a large folder.

    Raises:
        OSError: when a write has failed.
    """
    if ctypes.CDLL(None, use_errno=True).syncfs(descriptor) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def exchange(one: Path, other: Path) -> None:
    """Let two paths of one file system change places, atomically. Raises OSError."""
    rename = ctypes.CDLL(None, use_errno=True).renameat2
    if rename(_AT_FDCWD, bytes(one), _AT_FDCWD, bytes(other), _RENAME_EXCHANGE) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def mount_points(root: Path = Path("/")) -> list[Path]:
    """Where something is mounted on or below `root`, in the order of mounting.

    It touches no mount point, so a dead share cannot hang it.
    """
    return mount_points_in(Path("/proc/self/mountinfo").read_bytes(), root)


def mount_points_in(mountinfo: bytes, root: Path) -> list[Path]:
    """The mount points of a mountinfo file that are on or below `root`. Pure."""
    # Each pod adds several lines, so only those are decoded that have the name, or an escape that may hide it.
    name = os.fsencode(root)
    lines = b"".join(line + b"\n" for line in mountinfo.split(b"\n") if name in line or b"\\" in line)
    return [point for _, point in mounts_in(lines) if point.is_relative_to(root)]


def mounts_in(mountinfo: bytes) -> Iterator[tuple[str, Path]]:
    """The device, as MAJOR:MINOR, and the mount point in each line of a mountinfo file. Pure."""
    # Not splitlines(): the kernel does not escape a carriage return.
    for _, _, device, _, escaped, _ in (line.split(b" ", 5) for line in mountinfo.split(b"\n")[:-1]):
        point = re.sub(rb"\\([0-7]{3})", lambda m: bytes([int(m[1], 8)]), escaped)
        yield device.decode(), Path(os.fsdecode(point))


def file_systems_in(mountinfo: bytes) -> dict[Path, str]:
    """The type of the uppermost file system at each mount point of a mountinfo file. Pure."""
    types = (line.partition(b" - ")[2].partition(b" ")[0] for line in mountinfo.split(b"\n")[:-1])
    return {point: os.fsdecode(kind) for (_, point), kind in zip(mounts_in(mountinfo), types, strict=True)}


def gateways(routes: Path = Path("/proc/self/net/route")) -> list[IPv4Address]:
    """The routers in this host's main IPv4 routing table; none on a system without that file."""
    try:
        numbers = {int(line.split()[2], 16) for line in routes.read_text(errors="replace").splitlines()[1:]}
    except FileNotFoundError:
        return []
    return sorted(IPv4Address(number.to_bytes(4, sys.byteorder)) for number in numbers if number)


def _system_call(*numbers: int) -> int:
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, numbers))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def pidfd_open(pid: int) -> int:
    """A descriptor that stands for a process, and is readable once that has ended. Raises OSError."""
    return _system_call(_SYS_PIDFD_OPEN, pid, 0)


def signal_if(pid: int, number: int, is_ours: Callable[[], bool]) -> bool:
    """Send a signal to a process if `is_ours` confirms it; returns whether it was sent.

    With a pidfd, the signal cannot reach another process that gets the id just after the check.

    Raises:
        OSError: when the process is gone or may not be signalled.
    """
    descriptor = pidfd_open(pid)
    try:
        if ours := is_ours():
            _system_call(_SYS_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)
        return ours
    finally:
        os.close(descriptor)
