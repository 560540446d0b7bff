"""Runs the packet filter's programs of this host, in this process's network namespace."""

from __future__ import annotations

import asyncio
import subprocess

_TIMEOUT = 120.0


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


def _run(text: str, command: tuple[str, ...], package: str) -> str:
    try:
        done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=_TIMEOUT, check=False)
    except OSError as error:
        raise RoutingError(f"cannot run {command[0]}: {error.strerror}; is {package} installed?") from error
    except subprocess.TimeoutExpired as error:
        raise RoutingError(f"{command[0]} did not end within {_TIMEOUT:.0f} s") from error
    if done.returncode != 0:
        raise RoutingError(f"{command[0]}: {' '.join(done.stderr.split())[:1000]}")
    return done.stdout
