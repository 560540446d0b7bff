"""Runs scripts as root on a machine, through ssh or directly.

The `kybern cluster` commands and `kybern upgrade` work on machines through a `Shell`, which `ssh.connect` provides.
`Shell.ask` reads from a machine. `Shell.change` holds the machine's lock, a flock that run.sh takes there, so that only
one script changes a machine at a time.

The command line is always the same. The script and its files, which may be secret, are sent as an archive on standard
input, so neither `ps` nor sudo's log shows them, and a login shell has nothing to interpret. A random marker before and
after the output separates it from what the user's rc files print, and tells a finished script from a broken connection.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
import re
import secrets
import shlex
import signal
import tarfile
from collections.abc import AsyncGenerator, Awaitable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import TypeVar

from cli.shared.reporting import Report
from kybern.errors import UserError

T = TypeVar("T")
Files = Mapping[str, bytes]

# The exit code (EX_TEMPFAIL) of a script that finds another run changing the machine.
BUSY = 75
# Seconds for which a script waits for the machine's lock. An installation may take many minutes.
LOCK_TIMEOUT = 1800
# A shell expression for the Python interpreter of the installed `kybern`.
PYTHON = '"$(dirname "$(readlink -f "$(command -v kybern || echo /opt/kybern/bin/kybern)")")/python"'
# A prefix for install.sh and uninstall.sh, which makes them work on the installation that `PYTHON` belongs to.
WITH_PREFIX = f'python={PYTHON}; KYBERN_PREFIX="${{python%/bin/python}}"'
PYTHON_CHANGED = "its Python has changed, so Kybern cannot start: kybern cluster up"
# Matches the errors of a `kybern` whose Python has been upgraded to another minor version, or removed.
CANNOT_START = re.compile(
    r"No module named '(cli|kybern)'|/kybern: (cannot execute: required file|\S+: bad interpreter)"
)
_PROGRESS = "==> "
# Seconds without output after which the user is told that a step is still running.
_MAX_SILENCE = 20.0
# The result of a call is one line, which may list all pods of a large cluster.
_MAX_LINE_LENGTH = 1 << 30
_ERROR_LINES = 8
_ARCHIVE_FOLLOWS = "kybern-archive"
# The remote command, which unpacks the archive and runs it. It first skips its input up to `_ARCHIVE_FOLLOWS`, since
# the password is still there if sudo has not asked for it. gzip detects a truncated archive, so that no part of it
# runs. The folder with more room is used, because /tmp may be too small for pip, and /var/tmp may be on a full disk. If
# neither has a MiB free or is writable, /dev/shm is used, so that the user can still inspect the machine and make room.
_UNPACK = (
    f'l=; until [ "$l" = {_ARCHIVE_FOLLOWS} ]; do read -r l || exit; done; '
    "t=$(df --output=avail,file /tmp /var/tmp | sort -n | tail -n 1); set -- $t; "
    '[ "$1" -ge 1024 ] && d=$(mktemp -d -p "$2") || d=$(mktemp -d -p /dev/shm) || exit; '
    'tar -xzmo -C "$d" && exec bash "$d/run.sh"; rm -rf "$d"'
)


class HostError(UserError):
    """A machine cannot be reached, or a script has failed there. The message begins with its name."""


class BusyError(HostError):
    """Another run is changing the machine, or has changed it since its facts were gathered."""


@dataclass
class Shell:
    """Runs shell scripts as root on one machine: over ssh, or locally if `ssh` is empty."""

    # The machine's name in messages.
    name: str
    # The command line of ssh, up to the remote command.
    ssh: tuple[str, ...] = ()
    sudo: bool = False
    password: str = field(default="", repr=False)
    # The host that ssh dials according to the user's configuration, and the machine's own address for the connection.
    hostname: str = ""
    arrives_at: str = ""
    # The fingerprints of the keys that ssh has logged in with, also on jump hosts. None if they are not known.
    login_keys: frozenset[str] | None = None

    async def ask(self, script: str, files: Files | None = None) -> str:
        """Run a read-only or very short script without the machine's lock, and return its standard output.

        Raises:
            HostError: when the script fails.
        """
        return "\n".join([line async for line in self.lines(script, files)])

    async def change(self, script: str, report: Report, files: Files | None = None, *, verbose: bool = False) -> None:
        """Run a script that changes the machine, under the machine's lock.

        The script runs to its end even if the connection breaks or this process dies. Its steps (`==> ...`) and notes
        are reported, or all of its lines with `verbose`. The lines also go to the machine's journal.

        Raises:
            HostError: when the script fails.
        """
        with showing_progress(self.name, report) as say:
            async for line in self.lines(script, files, patience=LOCK_TIMEOUT, changes=True):
                if verbose or line.startswith((_PROGRESS, "note: ")):
                    say(line.removeprefix(_PROGRESS))

    async def lines(
        self, script: str, files: Files | None = None, *, patience: int = 0, changes: bool = False
    ) -> AsyncGenerator[str, None]:
        """Run a script, and yield its output line by line.

        With `patience`, the script takes the machine's lock, and waits up to that many seconds for it.

        Raises:
            HostError: when the script fails.
        """
        mark = f"kybern-{secrets.token_hex(8)}"
        options = f"MARK={mark} MODE={'change' if changes else 'ask'} PATIENCE={patience}\n"
        runner_files = {
            "run.sh": resource("connection/run.sh"),
            "options": options.encode(),
            "script.sh": script.encode(),
        }
        data = f"{self.password}\n{_ARCHIVE_FOLLOWS}\n".encode() + _archive({**(files or {}), **runner_files})
        begun, last_lines = False, list[str]()
        async with self._started(self._as_root(["sh", "-c", _UNPACK]), data) as output:
            async for raw in output:
                line = raw.decode(errors="replace").rstrip()
                if line == mark:
                    begun, last_lines = True, []
                elif line.startswith(f"{mark} "):
                    self._check(int(line.split()[1]), last_lines)
                    return
                elif line:
                    last_lines = [*last_lines[1 - _ERROR_LINES :], line]
                    if begun:
                        yield line
        problem = "the connection broke" if begun else "cannot run commands"
        raise HostError(f"{self.name}: {problem}{_quoted(last_lines)}")

    async def refusal_of_sudo(self) -> str:
        """Try the sudo password. Return sudo's error message, or an empty string if the password is accepted."""
        mark = f"kybern-{secrets.token_hex(8)}"
        async with self._started(self._as_root(["echo", mark]), f"{self.password}\n".encode()) as output:
            answer = (await output.read()).decode(errors="replace")
        # After a wrong password, sudo-rs asks again, and its last line says only that it got no second one.
        lines = answer.strip().splitlines() or ["no answer"]
        return "" if mark in answer else next((line for line in lines if "Authentication failed" in line), lines[-1])

    def _check(self, code: int, last: list[str]) -> None:
        """Raise BusyError or HostError for a script's non-zero exit code. `last` are its last lines of output."""
        if code == BUSY:
            raise BusyError(f"{self.name}: another run of kybern is changing this machine", "let it finish")
        if code and any(map(CANNOT_START.search, last)):
            raise HostError(f"{self.name}: {PYTHON_CHANGED}")
        if code:
            error_lines = [line for line in last if not line.startswith((_PROGRESS, "note: "))]
            raise HostError(f"{self.name}: failed{_quoted(error_lines) or f' with exit code {code}'}")

    def _as_root(self, command: list[str]) -> list[str]:
        """Wrap a command in sudo and ssh as needed, so that it runs as root on the machine."""
        if self.sudo:
            command = ["sudo", *(["-k", "-S", "-p", ""] if self.password else ["-n"]), *command]
        return [*self.ssh, shlex.join(command)] if self.ssh else command

    @contextlib.asynccontextmanager
    async def _started(self, command: list[str], data: bytes) -> AsyncGenerator[asyncio.StreamReader, None]:
        """Start a command with `data` as its input, and yield the stream of its combined stdout and stderr."""
        # The pipe is created here so that it can be closed early: the shared ssh connection holds its other end until
        # the script ends.
        output, (read_end, write_end) = asyncio.StreamReader(_MAX_LINE_LENGTH), os.pipe()
        with os.fdopen(write_end, "wb") as child_output:
            pipe, _ = await asyncio.get_running_loop().connect_read_pipe(
                lambda: asyncio.StreamReaderProtocol(output), os.fdopen(read_end, "rb")
            )
            # In a session of its own, Ctrl-C does not reach a local script, and ssh cannot ask questions.
            process = await asyncio.create_subprocess_exec(
                *command,
                stdin=asyncio.subprocess.PIPE,
                stdout=child_output,
                stderr=child_output,
                start_new_session=True,
            )
        assert process.stdin is not None  # noqa: S101 - it is a pipe
        process.stdin.write(data)
        process.stdin.close()
        try:
            yield output
        except asyncio.CancelledError:
            if self.ssh:
                pipe.close()
            raise
        finally:
            if self.ssh:
                terminate(process)
            await output.read()
            await process.wait()


@contextlib.contextmanager
def showing_progress(name: str, report: Report) -> Iterator[Report]:
    """Yield a function that reports a machine's lines. During a silence, "still working" is reported at intervals."""
    loop = asyncio.get_running_loop()
    begun = loop.time()
    timer: asyncio.TimerHandle

    def say(line: str = "") -> None:
        nonlocal timer
        timer.cancel()
        timer = loop.call_later(_MAX_SILENCE, say)
        report(f"{name}: {line or f'still working, after {loop.time() - begun:.0f} s'}")

    timer = loop.call_later(_MAX_SILENCE, say)
    try:
        yield say
    finally:
        timer.cancel()


def terminate(process: asyncio.subprocess.Process) -> None:
    """Send SIGTERM to a child process, if it still runs.

    `Process.terminate` is not used because it reaps a child that has just ended, which makes asyncio print a warning.
    """
    if process.returncode is None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGTERM)


@cache
def resource(name: str) -> bytes:
    """Return a script of this package. It is read once, because on a machine an upgrade replaces the package."""
    return (Path(__file__).parents[1] / name).read_bytes()


async def on_all(work: Iterable[Awaitable[T]]) -> list[T]:
    """Run work on several machines concurrently, and return the results. One failure interrupts no other machine.

    Raises:
        HostError: naming every machine on which the work failed.
    """
    results = await asyncio.gather(*work, return_exceptions=True)
    errors = [result for result in results if isinstance(result, BaseException)]
    for error in errors:
        if len(errors) == 1 or not isinstance(error, HostError) or isinstance(error, BusyError):
            raise error
    if errors:
        raise HostError("\n".join(map(str, errors)))
    return [result for result in results if not isinstance(result, BaseException)]


def _quoted(lines: list[str]) -> str:
    """Format lines of output as the end of an error message: a colon and the indented lines, if there are any."""
    return ":" + "".join(f"\n    {line}" for line in lines) if lines else ""


def _archive(files: Files) -> bytes:
    """Pack files into a gzipped tar archive in memory."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz", compresslevel=1) as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o600
            archive.addfile(entry, io.BytesIO(content))
    return data.getvalue()
