"""Runs an external program to its end and captures its output, blocking or async (Kubernetes: `k8s.io/utils/exec`).

A failure raises, unless the caller names its exit code in `accept`, or passes `check=False` and reads the code itself.
A program that a signal has ended has given no answer, so that always raises. A program that shares the terminal,
streams its output or outlives the call is started with `subprocess` directly. tests/unit/test_exit_codes.py lists the
places that ignore an exit code.
"""

from __future__ import annotations

import asyncio
import errno
import shlex
import subprocess
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from os import PathLike, fspath
from typing import IO

Arguments = Sequence[str | PathLike[str]]

DEFAULT_TIMEOUT = 60.0
_MAX_COMMAND_LENGTH = 120
_MAX_STDERR_LENGTH = 1000


class CommandError(OSError):
    """A program cannot be started, timed out or failed. The message never quotes its standard input.

    `errno` is that of the failed start (`ENOENT`: not installed), `ETIMEDOUT`, or `EIO` for an exit code other than 0.
    """

    def __str__(self) -> str:
        return str(self.strerror)


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code and the output of a program that has ended."""

    returncode: int
    stdout: str
    stderr: str


def run(
    command: Arguments,
    *,
    stdin: str | bytes = b"",
    timeout: float | None = DEFAULT_TIMEOUT,
    check: bool = True,
    accept: Collection[int] = (),
    env: Mapping[str, str] | None = None,
) -> CommandResult:
    """Run a program and wait for it; it is killed after `timeout` seconds. `env` replaces the environment.

    Raises:
        CommandError: when it cannot be started, times out, is killed, or fails and `check` is on.
    """
    data = stdin.encode() if isinstance(stdin, str) else stdin
    try:
        process = subprocess.run(command, input=data, capture_output=True, timeout=timeout, env=env, check=False)
    except subprocess.TimeoutExpired:
        raise _timeout_error(command, timeout) from None
    except OSError as error:
        raise _start_error(command, error) from error
    return _result(command, process.returncode, process.stdout, process.stderr, accept if check else None)


async def run_async(
    command: Arguments,
    *,
    stdin: str | bytes = b"",
    timeout: float | None = DEFAULT_TIMEOUT,
    check: bool = True,
    accept: Collection[int] = (),
    env: Mapping[str, str] | None = None,
) -> CommandResult:
    """As `run`, without blocking the event loop. Cancellation kills the program.

    Raises:
        CommandError: when it cannot be started, times out, is killed, or fails and `check` is on.
    """
    pipe = asyncio.subprocess.PIPE
    try:
        with _input_file(stdin) as source:
            process = await asyncio.create_subprocess_exec(*command, stdin=source, stdout=pipe, stderr=pipe, env=env)
    except OSError as error:
        raise _start_error(command, error) from error
    try:
        async with asyncio.timeout(timeout):
            stdout, stderr = await process.communicate()
            returncode = await process.wait()
    except TimeoutError:
        raise _timeout_error(command, timeout) from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    return _result(command, returncode, stdout, stderr, accept if check else None)


@contextmanager
def _input_file(stdin: str | bytes) -> Iterator[IO[bytes] | int]:
    # Not a pipe: uvloop fails when the process ends before its input is written.
    if not stdin:
        yield subprocess.DEVNULL
        return
    with tempfile.TemporaryFile() as file:
        file.write(stdin.encode() if isinstance(stdin, str) else stdin)
        file.seek(0)
        yield file


def _result(
    command: Arguments, returncode: int, stdout: bytes, stderr: bytes, accept: Collection[int] | None
) -> CommandResult:
    result = CommandResult(returncode, stdout.decode(errors="replace"), stderr.decode(errors="replace"))
    if returncode < 0 and accept is None:
        # The arguments are left out, because such callers may pass a secret.
        raise CommandError(errno.EIO, f"{fspath(command[0])} was ended by signal {-returncode}")
    if returncode != 0 and accept is not None and returncode not in accept:
        reason = " ".join(result.stderr.split())[:_MAX_STDERR_LENGTH] or f"exit code {returncode}"
        raise CommandError(errno.EIO, f"`{_describe(command)}` failed: {reason}")
    return result


def _start_error(command: Arguments, error: OSError) -> CommandError:
    return CommandError(error.errno, f"cannot run {fspath(command[0])}: {error.strerror}")


def _timeout_error(command: Arguments, timeout: float | None) -> CommandError:
    return CommandError(errno.ETIMEDOUT, f"`{_describe(command)}` did not finish within {timeout:g} s")


def _describe(command: Arguments) -> str:
    text = shlex.join(fspath(argument) for argument in command)
    return text if len(text) <= _MAX_COMMAND_LENGTH else text[: _MAX_COMMAND_LENGTH - 3] + "..."
