"""Signals and awaits a container's processes without being misled by pid reuse."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import signal
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

from kybern.linux import pidfd_open, signal_if
from node import processes

# Seconds in which parents may collect the children that were killed: for each generation, and for all.
_REAP_TIMEOUT = 0.5
_TOTAL_REAP_TIMEOUT = 2.0
_REAP_INTERVAL = 0.001
# A command that forks without end must not keep a thread.
_MAX_ROUNDS = 10
_WHOLE_ID = re.compile(r"[0-9a-f]{64}")


def signal_of(name: str) -> int | None:
    """The number of a signal such as SIGUSR1 or SIGRTMIN+3; None when there is none of that name."""
    match = re.fullmatch(r"([A-Z0-9]+)([+-]\d+)?", name)
    if match is None or match[1] not in signal.Signals.__members__:
        return None
    return signal.Signals[match[1]] + int(match[2] or 0)


def is_member(pid: int, container_id: str) -> bool:
    """Whether this is a process of the container. The host does not see those of one in a virtual machine."""
    # Anything shorter than a whole id could be a part of the names of other control groups.
    if not _WHOLE_ID.fullmatch(container_id):
        return False
    try:
        return container_id in Path(f"/proc/{pid}/cgroup").read_text()
    except OSError:
        return False


def kill_member(pid: int, container_id: str, number: int = signal.SIGKILL) -> bool:
    """A signal to a process of this container; False when the number is not one of its processes (any more)."""
    try:
        return signal_if(pid, number, lambda: is_member(pid, container_id))
    except OSError:
        return False


async def end_of_member(pid: int, container_id: str) -> None:
    """Wait while a process of this container runs. It returns at once if the number is not one of its processes."""
    with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
        stack.callback(os.close, descriptor := pidfd_open(pid))
        if is_member(pid, container_id):
            loop, ended = asyncio.get_running_loop(), asyncio.Event()
            loop.add_reader(descriptor, ended.set)
            stack.callback(loop.remove_reader, descriptor)
            await ended.wait()


def kill_all(container_ids: Collection[str]) -> None:
    """Send SIGKILL to every process of these containers, without waiting for their end. Blocks."""
    killed: set[int] = set()
    # Again for those that were forked meanwhile.
    while True:
        count = len(killed)
        for pid in set(processes.all_pids()) - killed:
            if any(kill_member(pid, container_id) for container_id in container_ids):
                killed.add(pid)
        if len(killed) == count:
            return


def generations(leader: int, table: Iterable[processes.Process]) -> list[list[int]]:
    """The living processes of a session and their descendants, parents before their children. Pure."""
    living = [process for process in table if process.state != "Z"]
    session = {process.pid for process in living if process.session == leader}
    generation = [process.pid for process in living if process.pid in session and process.parent not in session]
    found: list[list[int]] = []
    while generation:
        found.append(generation)
        parents = set(generation)
        living = [process for process in living if process.pid not in parents]
        generation = [process.pid for process in living if process.parent in parents]
    return found


def kill_command(pid: int, container_id: str, *, at_once: bool) -> None:
    """Kill a command of a container with all that it has started. Runtimes give each command a session. Blocks.

    Children go first, so that their parents collect them. An orphan would stay as a zombie in most containers, whose
    main process collects none. But a script then runs on for a moment, which `at_once` prevents at the cost of zombies.
    """
    patience = time.monotonic() + _TOTAL_REAP_TIMEOUT

    def send(members: Iterable[int], number: signal.Signals) -> list[int]:
        return [member for member in members if kill_member(member, container_id, number)]

    def wait_while(members: Collection[int], holds: Callable[[processes.Process], bool]) -> None:
        deadline = min(patience, time.monotonic() + _REAP_TIMEOUT)
        while time.monotonic() < deadline and any(map(holds, filter(None, map(processes.read, members)))):
            time.sleep(_REAP_INTERVAL)

    for _ in range(_MAX_ROUNDS):
        table = filter(None, map(processes.read, processes.all_pids()))
        # A parent that ran on could exit at the end of one child, and leave the others.
        stopped = [send(generation, signal.SIGSTOP) for generation in generations(pid, table)]
        if not any(stopped):
            return
        while stopped:
            children = send(stopped.pop(), signal.SIGKILL)
            wait_while(children, lambda child: child.state != "Z")
            if not at_once:
                send(stopped[-1] if stopped else (), signal.SIGCONT)
                wait_while(children, lambda _: True)
