"""Matches the messages of events and statuses. Pure.

Tenants choose much of this text, and the masters match it on their event loop. So a message is cut first, and matched
with RE2, which takes linear time with any pattern.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kybern.api.syntax import regex

if TYPE_CHECKING:
    from re import Match

MAX_LENGTH = 8192


def cut(message: str) -> str:
    """As much of a message as explanations read."""
    return message[:MAX_LENGTH]


def search(pattern: str, message: str) -> Match[str] | None:
    """The first match of an RE2 pattern in the cut message."""
    match: Match[str] | None = regex.compiled(pattern).search(cut(message))
    return match


def substitute(pattern: str, replacement: str, message: str) -> str:
    """The cut message, with each match of an RE2 pattern replaced."""
    return str(regex.compiled(pattern).sub(replacement, cut(message)))
