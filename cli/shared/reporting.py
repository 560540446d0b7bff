"""The callbacks through which commands report progress. A line's type gives its kind, so nobody parses its text.

A command's logic is given a `Report` or an `Output`, and `cli.util` decides how the lines are shown. A plain
string is an ordinary progress line, and the subclasses of `str` below are the other kinds.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

Report = Callable[[str], object]


class Notice(str):
    """A line, such as a warning, that is shown even where ordinary progress lines are hidden."""

    __slots__ = ()


class Unchanged(str):
    """A line about something that the user has asked for, and that needed no change."""

    __slots__ = ()


class Detail(str):
    """A line that is shown only on request."""

    __slots__ = ()


class Output(Protocol):
    """The display of a command's steps and progress."""

    def line(self, text: str) -> None:
        """Report a step."""

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        """Show the progress of a long step, until the next line. `done` and `total` are bytes."""


def warning(text: str, about: str = "") -> Notice:
    """Format a warning as a `Notice`. It begins with `about`, such as a claim's name, if that is given."""
    return Notice(f"{about}: warning: {text}" if about else f"warning: {text}")


def only_notices(report: Report) -> Callable[[str], None]:
    """Return a `Report` that passes on only `Notice` lines, for a subtask whose own steps are of no interest."""

    def pass_on(line: str) -> None:
        if isinstance(line, Notice):
            report(line)

    return pass_on
