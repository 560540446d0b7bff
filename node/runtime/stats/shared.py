"""Measures what containers share with the host, and no control group bounds. Reads /proc; all functions block.

Each resource has a cheap test for a shortage. Only after that is it worth looking at each container's processes.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import re
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from node.runtime.stats.cgroups import read_file

_NEARLY_ALL = 0.9
# Enough to tell who has the most.
_MAX_DESCRIPTORS = 100_000
_CONNTRACK_SAMPLE_BYTES = 1 << 20
_INOTIFY = "anon_inode:inotify"
_IN_DELETE_SELF = 0x400
_LIBC = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True, slots=True)
class Table:
    """A table of the kernel whose entries are held through file descriptors."""

    entries: str
    sysctl: str
    # How many entries a descriptor holds, by what it refers to and by the path of its `fdinfo`.
    weigh: Callable[[str, str], int]

    def size(self, proc: Path) -> int:
        """How many entries the kernel allows."""
        return _number(proc, self.sysctl)


def _watches(target: str, info: str) -> int:
    if target != _INOTIFY:
        return 0
    with Path(info).open("rb") as lines:
        return sum(line.startswith(b"inotify ") for line in lines)


FILES = Table("open files", "fs.file-max", lambda _target, _info: 1)
TERMINALS = Table("terminals", "kernel.pty.max", lambda target, _: target.endswith("/ptmx"))
INSTANCES = Table("inotify instances", "fs.inotify.max_user_instances", lambda target, _: target == _INOTIFY)
WATCHES = Table("inotify watches", "fs.inotify.max_user_watches", _watches)


def full_tables(proc: Path) -> Iterator[Table]:
    """The tables that are full, or nearly so. inotify has them for each user, and only root's are tried."""
    if 0 < _NEARLY_ALL * FILES.size(proc) <= _number(proc, "fs.file-nr"):
        yield FILES
    if 0 < _NEARLY_ALL * (TERMINALS.size(proc) - _number(proc, "kernel.pty.reserve")) <= _number(proc, "kernel.pty.nr"):
        yield TERMINALS
    # The kernel shows no count of these.
    if (instance := _LIBC.inotify_init1(os.O_CLOEXEC)) < 0:
        if ctypes.get_errno() == errno.EMFILE:
            yield INSTANCES
        return
    refused = _LIBC.inotify_add_watch(instance, b"/", _IN_DELETE_SELF) < 0 and ctypes.get_errno() == errno.ENOSPC
    os.close(instance)
    if refused:
        yield WATCHES


def held(table: Table, group: str, proc: Path) -> int:
    """About how many entries the processes in a control group's folder hold. An inherited one counts again."""
    total = 0
    for process, descriptor in islice(_descriptors(group, proc), _MAX_DESCRIPTORS):
        with contextlib.suppress(OSError):
            total += table.weigh(str(Path(process, "fd", descriptor).readlink()), f"{process}/fdinfo/{descriptor}")
    return total


def disk_wait(proc: Path) -> float:
    """The share of the last ten seconds in which some process waited for a disk; 0 if the kernel does not tell."""
    try:
        return float(read_file(f"{proc}/pressure/io").split()[1].removeprefix("avg10=")) / 100
    except OSError:
        return 0.0


def written_bytes(group: str, proc: Path) -> int:
    """What a group's processes and their ended children have written. Cgroup v1 would miss the buffered writes."""
    total = 0
    for process in _processes(group, proc):
        with contextlib.suppress(OSError):
            total += int(read_file(f"{process}/io").partition("\nwrite_bytes:")[2].partition("\n")[0] or 0)
    return total


def connection_shares(proc: Path) -> dict[str, float]:
    """For each address, its share in a sample of the tracked connections; empty if the kernel does not list them."""
    try:
        with (proc / "net/nf_conntrack").open() as table:
            lines = table.readlines(_CONNTRACK_SAMPLE_BYTES)
    except OSError:
        return {}
    counts = Counter(address for line in lines for address in set(re.findall(r"src=(\S+)", line)))
    return {address: count / len(lines) for address, count in counts.items()}


def _processes(group: str, proc: Path) -> list[str]:
    try:
        return [f"{proc}/{pid}" for pid in Path(group, "cgroup.procs").read_text().split()]
    except OSError:
        return []


def _descriptors(group: str, proc: Path) -> Iterator[tuple[str, str]]:
    for process in _processes(group, proc):
        with contextlib.suppress(OSError), os.scandir(f"{process}/fd") as entries:
            yield from ((process, entry.name) for entry in entries)


def _number(proc: Path, sysctl: str) -> int:
    try:
        return int(read_file(f"{proc}/sys/{sysctl.replace('.', '/')}").split()[0])
    except OSError:
        return 0
