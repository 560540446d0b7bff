"""The `kybern` command. It prints the version and the help pages itself, and leaves all else to the parser."""

from __future__ import annotations

import gc
import io
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from cli.arguments import HELP_OPTIONS, normalize
from cli.help import pages
from kybern.version import version

if TYPE_CHECKING:
    import typer


def application(command: str = "", *rest: str) -> typer.Typer:
    """The application with only this command, or with all commands if the name is unknown."""
    from cli import tree  # noqa: PLC0415 - help and the version do without the parser

    return tree.application(command, *rest)


def run(arguments: Sequence[str]) -> int:
    """Run a command line in this process; returns its exit code. The lab makes its hosts this way."""
    words = normalize(arguments)
    if text := _fixed_answer(words):
        try:
            print(text, end="", flush=True)
        except BrokenPipeError:
            # Python would try again at the exit, and print the error.
            sys.stdout = io.StringIO()
            return 1
        except OSError as error:
            sys.stdout = io.StringIO()
            print(f"kybern: {error}", file=sys.stderr)
            return 1
        return 0
    from cli.util.exit_codes import invoke  # noqa: PLC0415 - help and the version do without the parser

    return invoke(application(*words), "kybern", words)


def _fixed_answer(words: Sequence[str]) -> str:
    """The version or a stored help page, if the command line asks for nothing else."""
    match words:
        case ["--version"]:
            return f"kybern {version()}\n"
        case [*command, option] if option in HELP_OPTIONS:
            return pages.read().get(" ".join(["kybern", *command]), "")
    return ""


def main() -> int:
    """The command."""
    # Imports create many objects and no garbage. Searching them for cycles, also at the exit, is wasted time.
    gc.set_threshold(300_000)
    # Python has no stream for a closed descriptor, and commands ask theirs whether it is a terminal.
    sys.stdin = sys.stdin or io.TextIOWrapper(io.BytesIO())
    # Like kubectl and docker, the command writes UTF-8 in every locale, and a file's name as the bytes that it has.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(encoding="utf-8", errors="surrogateescape")
    try:
        return run(sys.argv[1:])
    finally:
        gc.freeze()
