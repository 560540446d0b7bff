"""How work tells the user what it does. A line's type says what it is, so that nobody has to search its text."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

Report = Callable[[str], object]


class Notice(str):
    """A line that is passed on even where ordinary steps are not."""

    __slots__ = ()


class Unchanged(str):
    """A line about something that the user has asked for, and that needed no change."""

    __slots__ = ()


class Detail(str):
    """A line that is shown only on request."""

    __slots__ = ()


class Output(Protocol):
    """Where a command's work is shown."""

    def line(self, text: str) -> None:
        """Report a step."""

    def progress(self, title: str, done: int = 0, total: int = 0) -> None:
        """Show what takes time, until the next line. `done` and `total` are bytes."""


def warning(text: str, about: str = "") -> Notice:
    """A warning, which begins with what it is `about` if that is given."""
    return Notice(f"{about}: warning: {text}" if about else f"warning: {text}")


def only_notices(report: Report) -> Callable[[str], None]:
    """For work that is one step of other work, and whose own steps are of no interest."""

    def pass_on(line: str) -> None:
        if isinstance(line, Notice):
            report(line)

    return pass_on
