"""Runs a command line, and turns its errors into messages and exit codes."""

from __future__ import annotations

import itertools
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
    except (UserError, StartupError, StatusError, OSError) as error:
        print(f"{name}: {_message(error, arguments)}", file=sys.stderr)
        for hint in filter(None, _hints(error)):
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


def _hints(error: Exception) -> list[str]:
    """What the user can do. Every command's error comes by here, so no refusal of the API goes without."""
    from cli.util import api_advice  # noqa: PLC0415 - only a failure needs it

    own, text = getattr(error, "hint", ""), str(error)
    # A command that has answered this very refusal knows better.
    if own and isinstance(error.__cause__, StatusError):
        return [own]
    if (known := api_advice.for_text(text)) or own:
        return [*known, own]
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, StatusError):
        cause = cause.__cause__ or cause.__context__
    # So does one that has put it in other words.
    if cause is not None and cause.message.strip() in text:
        return [api_advice.for_status(cause)]
    refused = isinstance(error, PermissionError) or isinstance(error.__cause__, PermissionError)
    return ["does it need root?"] if refused and "root" not in text else []
