"""Parses the option `--ttl`."""

from __future__ import annotations

from datetime import timedelta

from kybern.duration import parse_duration
from kybern.errors import UserError


def parse_ttl(text: str) -> timedelta:
    """A time such as `12h`.

    Raises:
        UserError: when it is malformed, or more than a year.
    """
    try:
        seconds = parse_duration(text)
    except ValueError:
        raise UserError(f"--ttl {text}: must be a number with s, m, h or d, such as 12h or 1h30m") from None
    if not 1 <= seconds <= timedelta(days=365).total_seconds():
        raise UserError(f"--ttl {text}: a token is valid for a second at least and a year at most")
    return timedelta(seconds=seconds)
