"""Text that has no parser of its own is UTF-8. YAML and JSON go to their parsers as bytes. Pure."""

from __future__ import annotations

from kybern.errors import UserError


def decode(data: bytes, name: str) -> str:
    """The text of the file `name`, without the byte order mark that some editors write.

    Raises:
        UserError: when the data is not UTF-8.
    """
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        # The cause is suppressed, because it quotes a byte of what may be a password.
        raise refusal(name, error.object[: error.start]) from None


def refusal(name: str, valid_start: bytes = b"") -> UserError:
    """The error for a file that is UTF-8 only as far as `valid_start`."""
    line = valid_start.count(b"\n") + 1
    return UserError(
        f"{name}, line {line}: this is not UTF-8 text", "save the file as UTF-8 in your editor, and try again"
    )
