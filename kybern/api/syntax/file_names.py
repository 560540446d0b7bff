"""File names that are safe to join to a folder, wherever their text comes from. Pure.

The agent runs as root, and many of its files are named after what tenants write. It builds these paths with `below`,
to which mypy lets no plain string pass.
"""

from __future__ import annotations

import errno
from pathlib import Path
from typing import Self, final

from kybern.api.syntax.names import FILE_NAME_LENGTH

_MAX_QUOTED_LENGTH = 80
_RULE = f"it must have 1 to {FILE_NAME_LENGTH} characters, no slash and no NUL, and must not be '.' or '..'"


class FileNameError(OSError):
    """A text is not a file name. As an OSError, it is reported like any other failure to use the file."""


@final
class FileName(str):
    """The name of one entry of a folder."""

    __slots__ = ()

    def __new__(cls, text: str) -> Self:
        """Check a text.

        Raises:
            FileNameError: when the text would name the folder itself, or anything but an entry of the folder.
        """
        if text in ("", ".", "..") or len(text) > FILE_NAME_LENGTH or "/" in text or "\0" in text:
            raise FileNameError(errno.EINVAL, f"{text[:_MAX_QUOTED_LENGTH]!r} is not a file name: {_RULE}")
        return super().__new__(cls, text)


def below(folder: Path, *names: FileName) -> Path:
    """A path inside a folder. Symbolic links on the way are the caller's concern."""
    return folder.joinpath(*map(str, names))
