"""`kybern.command.run` with the lab's errors."""

from __future__ import annotations

import errno

from kybern.command import CommandError
from kybern.command import run as run_command
from lab.errors import LabError


def run(*command: str, check: bool = True, stdin: str = "", timeout: float = 60.0) -> str:
    """A command's standard output.

    Raises:
        LabError: when it cannot be run, takes longer than `timeout` seconds, or fails and `check` is on.
    """
    try:
        return run_command(command, stdin=stdin, timeout=timeout, check=check).stdout
    except CommandError as error:
        hint = "`make up` installs what is missing" if error.errno == errno.ENOENT else ""
        raise LabError(str(error), hint) from error
