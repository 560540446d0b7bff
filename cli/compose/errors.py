"""The error for a Compose file that cannot be loaded or converted."""

from __future__ import annotations


class ComposeError(Exception):
    """A file cannot be converted. The message names the field and rule; `hint` suggests a fix."""

    def __init__(self, message: str, hint: str = "") -> None:
        super().__init__(message)
        self.hint = hint
