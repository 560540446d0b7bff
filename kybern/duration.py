"""Durations in Kybern's own flags and files, and ages as kubectl prints them. Pure.

Fields of the Kubernetes API take Go's grammar, which has signs and no days: that is in `kybern.api.syntax.formats`.
"""

from __future__ import annotations

import re

_UNIT_SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
# Possessive: a long row of digits is refused in linear time.
_PART = re.compile(r"([0-9]++(?:\.[0-9]++)?)(us|ms|s|m|h|d)")
_DURATION = re.compile(f"(?:{_PART.pattern})+")


def parse_duration(text: str) -> float:
    """Seconds in a duration such as `500ms`, `1.5s`, `1h30m`, `2d` or `0`.

    Raises:
        ValueError: when the text is not such a duration.
    """
    if text == "0":
        return 0.0
    if _DURATION.fullmatch(text) is None:
        raise ValueError(f"{text!r} is not a duration (write it like 10s, 500ms or 1h30m)")
    return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in _PART.findall(text))


def format_age(seconds: float) -> str:
    """A length of time as kubectl writes it (`HumanDuration`): two units at most, the second only while it matters."""
    whole = int(seconds)
    if whole < -1:
        return "<invalid>"
    minutes, hours, days = whole // 60, whole // 3600, whole // 86400
    if whole < 120:
        return f"{max(whole, 0)}s"
    if minutes < 10:
        return _two_units(minutes, "m", whole % 60, "s")
    if minutes < 180:
        return f"{minutes}m"
    if hours < 8:
        return _two_units(hours, "h", minutes % 60, "m")
    if hours < 48:
        return f"{hours}h"
    if days < 8:
        return _two_units(days, "d", hours % 24, "h")
    if days < 730:
        return f"{days}d"
    if days < 2920:
        return _two_units(days // 365, "y", days % 365, "d")
    return f"{days // 365}y"


def _two_units(major: int, major_unit: str, minor: int, minor_unit: str) -> str:
    return f"{major}{major_unit}{minor}{minor_unit}" if minor else f"{major}{major_unit}"
