"""Reads this host's processes from /proc, and finds and ends the daemons that outlive the agent. All of it blocks."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from kybern.linux import signal_if

_POLL_INTERVAL = 0.02
_KILL_POLLS = 500


class Process(NamedTuple):
    """What the kernel says of a process. `ticks` is the CPU time of all its threads."""

    pid: int
    state: str
    parent: int
    session: int
    ticks: int
    # When it was started, in ticks since the boot.
    started: int = 0


def read(pid: int) -> Process | None:
    """The process with this id; None if there is none."""
    try:
        # The program's name comes before these fields, and may hold any character.
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        ticks = int(fields[11]) + int(fields[12])
        return Process(pid, fields[0].decode(), int(fields[1]), int(fields[3]), ticks, int(fields[19]))
    except (OSError, IndexError):
        return None


def own_memory(pid: int) -> int:
    """The resident bytes of a process, without those of files; 0 if it has ended."""
    try:
        _, resident, shared, *_ = map(int, Path(f"/proc/{pid}/statm").read_text(encoding="ascii").split())
    except OSError:
        return 0
    return (resident - shared) * os.sysconf("SC_PAGE_SIZE")


def all_pids() -> list[int]:
    """The ids of all processes."""
    return [int(name) for name in os.listdir("/proc") if name.isdecimal()]  # noqa: PTH208 - a Path for each is slow


def is_runnable(pids: Iterable[int]) -> bool:
    """Whether a thread of these processes has a processor or waits for one. A starved process does."""
    return any("R" in _states(pid) for pid in pids)


def _has_ended(pid: int) -> bool:
    """A process keeps its sockets until its last thread has ended."""
    return _states(pid) <= {"Z", "X"}


def _states(pid: int) -> set[str]:
    try:
        return {thread.state for task in Path(f"/proc/{pid}/task").iterdir() if (thread := read(int(task.name)))}
    except OSError:
        return set()


class Daemon(NamedTuple):
    """The processes of a program that have this argument, whichever agent has started them."""

    program: str
    argument: str

    def pids(self) -> list[int]:
        """Those that run now."""
        return [pid for pid in all_pids() if self._has(pid)]

    def kill(self, only: int | None = None) -> bool:
        """End all of them or one, and wait until their ports are free. Returns whether they have ended."""
        pids = [pid for pid in self.pids() if only in (None, pid)]
        for pid in pids:
            with contextlib.suppress(OSError):
                signal_if(pid, signal.SIGKILL, partial(self._has, pid))
        for _ in range(_KILL_POLLS):
            if all(map(_has_ended, pids)):
                return True
            time.sleep(_POLL_INTERVAL)
        return False

    def _has(self, pid: int) -> bool:
        try:
            # The name is read first, because reading the arguments of a process on a dead disk can hang.
            if Path(f"/proc/{pid}/comm").read_bytes() != os.fsencode(f"{self.program}\n"):
                return False
            words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            # A container, or a host that is a container of this one, may run the same command.
            spaces = (
                Path(f"/proc/{pid}/ns/{kind}").samefile(f"/proc/thread-self/ns/{kind}") for kind in ("net", "pid")
            )
            return os.fsencode(self.argument) in words and all(spaces)
        except OSError:
            return False
