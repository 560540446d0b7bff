"""Runs a command line, and turns its errors into messages and exit codes."""

from __future__ import annotations

import itertools
import re
import sys
from collections.abc import Sequence
from pathlib import Path

import typer

from kybern.api.errors import StatusError
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.process import decoding


def invoke(app: typer.Typer, name: str, arguments: Sequence[str]) -> int:
    """Run a command line; returns the exit code: 1 for errors, 2 for wrong usage."""
    decoding.guard_msgspec()
    try:
        app(args=list(arguments), prog_name=name)
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else int(end.code is not None)
    # OSError covers, for example, output redirected to a full disk.
    except (UserError, StartupError, OSError) as error:
        print(f"{name}: {_message(error, arguments)}", file=sys.stderr)
        if hint := getattr(error, "hint", "") or _hint(error):
            print(f"  {hint}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def _message(error: Exception, arguments: Sequence[str]) -> str:
    """An error's message, in which a file's error is put in plain words, with the option that names the file."""
    text = str(error) or type(error).__name__
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, OSError):
        cause = cause.__cause__
    if cause is None or not isinstance(cause.filename, str | Path) or not cause.strerror or cause.filename2:
        return text
    file, reason = str(cause.filename), cause.strerror.lower()
    if text == str(cause):
        return f"{_option_of(file, arguments)} {file}: {reason}".lstrip()
    return text.replace(str(cause), reason if file in text.replace(str(cause), "") else f"{file}: {reason}")


def _option_of(file: str, arguments: Sequence[str]) -> str:
    """The option whose value is this file, or an empty string."""
    for before, word in itertools.pairwise(["", *arguments]):
        option, _, value = word.partition("=") if word.startswith("--") else (before, "", word)
        if option.startswith("-") and option != "--" and value and Path(value).absolute() == Path(file).absolute():
            return option
    return ""


def _hint(error: Exception) -> str:
    """A hint for an error that has none of its own."""
    if isinstance(refusal := error.__cause__, StatusError):
        if refusal.code == 401:
            return "an administrator writes a new kubeconfig with `kybern user renew NAME`, unless the user was removed"
        # Quotas and admission answer with 403 too, whoever asks.
        if refusal.code == 403 and re.search(r'User ".*" cannot ', refusal.message):
            return "your role does not allow that; ask an administrator, or see `kubectl auth can-i --list`"
    refused = isinstance(error, PermissionError) or isinstance(error.__cause__, PermissionError)
    return "does it need root?" if refused and "root" not in str(error) else ""
