"""Runs the packet filter's programs of this host, in this process's network namespace."""

from __future__ import annotations

import asyncio
import subprocess
from collections import deque
from collections.abc import Callable
from typing import TypeVar, TypeVarTuple

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

_TIMEOUT = 120.0
# Work on up to this many rules or addresses takes milliseconds, less than a busy thread pool may add.
MAX_INLINE_SIZE = 2_000
# The latest processes that were started here; the firewall monitor ignores their changes.
_own_processes: deque[int] = deque(maxlen=32)


class RoutingError(Exception):
    """Rules could not be read or written; the message quotes the tool. A retry may help."""


async def run_tool(text: str, *command: str, package: str) -> str:
    """What the command prints when it is given the text.

    Raises:
        RoutingError: when it cannot be run, fails, or does not end.
    """
    # In a thread: what the loops offer for processes fails when a process ends before its input was written. Python
    # starts it by vfork and exec, so the other threads of this process are of no concern.
    return await asyncio.to_thread(_run, text, command, package)


def is_own_tool(pid: int) -> bool:
    """Whether the process is one of the latest that `run_tool` started."""
    return pid in list(_own_processes)


async def offload(size: int, work: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Call `work`, in a thread if it handles so many items that it would stall the event loop.

    Nothing else may change what it reads meanwhile.
    """
    if size <= MAX_INLINE_SIZE:
        return work(*arguments)
    return await asyncio.to_thread(work, *arguments)


def _run(text: str, command: tuple[str, ...], package: str) -> str:
    pipe = subprocess.PIPE
    try:
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, errors="replace") as process:
            # The tools change nothing before they have read their input.
            _own_processes.append(process.pid)
            try:
                output, complaints = process.communicate(text, timeout=_TIMEOUT)
            except subprocess.TimeoutExpired as error:
                process.kill()
                raise RoutingError(f"{command[0]} did not end within {_TIMEOUT:.0f} s") from error
    except OSError as error:
        raise RoutingError(f"cannot run {command[0]}: {error.strerror}; is {package} installed?") from error
    if code := process.returncode:
        ending = f"ended by signal {-code}" if code < 0 else f"exit code {code}, without a message"
        raise RoutingError(f"{command[0]}: {' '.join(complaints[:4000].split())[:1000] or ending}")
    return output
