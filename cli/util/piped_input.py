"""Reads the standard input for a command that runs on another machine."""

from __future__ import annotations

import fcntl
import sys
import termios
from typing import Annotated

import typer

from kybern.errors import UserError

# The input is held in memory here, and in a temporary file on the machine.
MAX_INPUT_BYTES = 64 << 20

StdinOption = Annotated[
    bool | None,
    typer.Option(
        "--stdin/--no-stdin",
        show_default=False,
        help="Pass the standard input on, or leave it unread. Input that is piped in needs one of the two.",
    ),
]


def read_input(passes_on: bool | None) -> bytes:
    """The command's input, according to `StdinOption`.

    Input is not read unasked, because the pipe of a CI job may never end, and a shell's loop may need the rest of it.

    Raises:
        UserError: when it is too long, or when input waits and the user has not said what is to become of it.
    """
    if passes_on is None and _is_waiting():
        remedy = "give --stdin to pass it on, or --no-stdin to leave it unread"
        raise UserError("there is input, which the command would not get; nothing was run", remedy)
    data = sys.stdin.buffer.read(MAX_INPUT_BYTES + 1) if passes_on else b""
    if len(data) > MAX_INPUT_BYTES:
        raise UserError(f"--stdin: the input is longer than {MAX_INPUT_BYTES >> 20} MiB", "copy the file with scp")
    return data


def _is_waiting() -> bool:
    """Whether a pipe or a file has unread input. Keys that are typed ahead at a terminal are meant for the shell."""
    try:
        return not sys.stdin.isatty() and any(fcntl.ioctl(sys.stdin.fileno(), termios.FIONREAD, bytes(4)))
    except OSError:
        # /dev/null does not know this request.
        return False
