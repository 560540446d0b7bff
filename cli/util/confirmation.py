"""The one way in which commands ask before they destroy something."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from typing import Annotated

import typer

from kybern.errors import UserError

YesOption = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]


def confirm(answer: str, *, yes: bool, only_on_terminal: bool = False) -> None:
    """Go on only if the user types `answer`. The caller has said what is at stake.

    Args:
        answer: the name of what is destroyed, or `yes` where there is no single name.
        yes: the value of `YesOption`.
        only_on_terminal: for a command that was released without a question, so that scripts keep working.

    Raises:
        UserError: the user typed something else, or there is no input.
    """
    if yes or (only_on_terminal and not _was_typed_by_hand()):
        return
    typer.echo(f"Type {answer} to continue: ", nl=False, err=True)
    if interruptibly(sys.stdin.readline).strip() != answer:
        raise UserError("not confirmed; nothing was changed", "--yes skips the question")


def _was_typed_by_hand() -> bool:
    """A script may run on a terminal too, but only an interactive shell gives each command its own process group."""
    return sys.stdin.isatty() and sys.stderr.isatty() and os.getpgrp() == os.getpid()


def interruptibly(ask: Callable[[], str]) -> str:
    """Wait for the user's answer, also within an event loop, whose handler would put Ctrl-C off until then."""
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return ask()
    except EOFError:
        return ""
    finally:
        signal.signal(signal.SIGINT, handler)
