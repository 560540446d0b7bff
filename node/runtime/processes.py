"""Signals a container's processes without being misled by pid reuse."""

from __future__ import annotations

import re
import signal
from collections.abc import Collection
from pathlib import Path

from kybern.linux import signal_if


def signal_of(name: str) -> int | None:
    """The number of a signal such as SIGUSR1 or SIGRTMIN+3; None when there is none of that name."""
    match = re.fullmatch(r"([A-Z0-9]+)([+-]\d+)?", name)
    if match is None or match[1] not in signal.Signals.__members__:
        return None
    return signal.Signals[match[1]] + int(match[2] or 0)


def kill_member(pid: int, container_id: str, number: int = signal.SIGKILL) -> bool:
    """A signal to a process of this container; False when the number is not one of its processes (any more)."""
    try:
        return signal_if(pid, number, lambda: container_id in Path(f"/proc/{pid}/cgroup").read_text())
    except OSError:
        return False


def kill_all(container_ids: Collection[str]) -> None:
    """Send SIGKILL to every process of these containers, without waiting for their end. Blocks."""
    killed: set[int] = set()
    # Again for those that were forked meanwhile.
    while True:
        count = len(killed)
        for pid in {int(process.name) for process in Path("/proc").glob("[0-9]*")} - killed:
            if any(kill_member(pid, container_id) for container_id in container_ids):
                killed.add(pid)
        if len(killed) == count:
            return
