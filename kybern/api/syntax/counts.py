"""Reads the counts and indexes that controllers keep in annotations, where any user can put other text. Pure."""

from __future__ import annotations

# So that a count fits into 64 bits. Python refuses to convert thousands of digits.
_MAX_DIGITS = 18


def parse_count(text: str, default: int = 0) -> int:
    """The non-negative number in a text; `default` for any other text."""
    return int(text) if len(text) <= _MAX_DIGITS and text.isdecimal() else default
