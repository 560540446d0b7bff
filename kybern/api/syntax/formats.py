"""String formats, such as `format: ipv4`. An unknown format accepts any string."""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Callable, Mapping
from datetime import date, datetime, timedelta
from ipaddress import IPv4Address, IPv6Address
from urllib.parse import urlsplit

from kybern.api.syntax import names

# Possessive, and never starting inside a number: a long row of digits would otherwise take cubic time.
_GO_PART = re.compile(r"(?<!\d)(\d++\.?\d*+|\.\d++)(ns|us|µs|μs|ms|s|m|h)", re.ASCII)
_UNITS = {"ns": 1e-3, "us": 1, "µs": 1, "μs": 1, "ms": 1e3, "s": 1e6, "m": 6e7, "h": 3.6e9}
_TIME = re.compile(r"\d{4}-\d\d-\d\d[Tt]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[+-]\d\d:\d\d)", re.ASCII)
_DAY = re.compile(r"\d{4}-\d\d-\d\d", re.ASCII)


def duration(text: str) -> timedelta:
    """A duration as Go writes it: `1h30m`, `1.5s`, `300ms`.

    Raises:
        ValueError: when it is malformed.
    """
    rest = text[1:] if text[:1] in ("+", "-") else text
    parts = _GO_PART.findall(rest)
    if rest != "0" and (not parts or "".join(map("".join, parts)) != rest):
        raise ValueError(f"invalid duration {text!r}")
    try:
        length = timedelta(microseconds=sum(float(number) * _UNITS[unit] for number, unit in parts))
    except OverflowError:
        raise ValueError(f"duration {text!r} is too long") from None
    return -length if text.startswith("-") else length


def parse_timestamp(text: str) -> datetime:
    """A time as RFC 3339 writes it.

    Raises:
        ValueError: when it is malformed.
    """
    if _TIME.fullmatch(text) is None:
        raise ValueError(f"invalid time {text!r}")
    # Python's parser takes six digits of a second at most.
    return datetime.fromisoformat(re.sub(r"(\.\d{6})\d+", r"\1", text.upper()))


def parse_date(text: str) -> date:
    """A date, `2026-01-31`.

    Raises:
        ValueError: when it is malformed.
    """
    if _DAY.fullmatch(text) is None:
        raise ValueError(f"invalid date {text!r}")
    return date.fromisoformat(text)


def decode_base64(text: str) -> bytes:
    """Decode a base64 string.

    Raises:
        ValueError: when it is no base64.
    """
    try:
        return base64.b64decode(text, validate=True)
    except binascii.Error as error:
        raise ValueError(str(error)) from None


def _uri(text: str) -> None:
    parts = urlsplit(text)
    if not (parts.scheme or text.startswith("/")) or any(c <= " " for c in text):
        raise ValueError(text)


def _network(text: str) -> None:
    if names.cidr(text):
        raise ValueError(text)


def _expression(pattern: str) -> Callable[[str], None]:
    compiled = re.compile(pattern, re.ASCII)

    def check(text: str) -> None:
        if compiled.fullmatch(text) is None:
            raise ValueError(text)

    return check


_HEX = "[0-9a-fA-F]"


def _uuid(version: str) -> Callable[[str], None]:
    return _expression(rf"{_HEX}{{8}}-?{_HEX}{{4}}-?{version}{_HEX}{{3}}-?{_HEX}{{4}}-?{_HEX}{{12}}")


_LABEL = r"[0-9A-Za-z]([0-9A-Za-z-]{0,61}[0-9A-Za-z])?"
_CHECKS: Mapping[str, Callable[[str], object]] = {
    "byte": decode_base64,
    "date": parse_date,
    "date-time": parse_timestamp,
    "datetime": parse_timestamp,
    "duration": duration,
    "uri": _uri,
    "ipv4": IPv4Address,
    "ipv6": IPv6Address,
    "cidr": _network,
    "email": _expression(r"[^@\s<>]{1,64}@[^@\s<>]{1,255}"),
    "hostname": _expression(rf"(?=.{{1,255}}$){_LABEL}(\.{_LABEL})*\.?"),
    "mac": _expression(
        rf"{_HEX}{{2}}([:-]{_HEX}{{2}}){{5}}(([:-]{_HEX}{{2}}){{2}})?|({_HEX}{{4}}\.){{2,3}}{_HEX}{{4}}"
    ),
    "uuid": _uuid(_HEX),
    "uuid3": _uuid("3"),
    "uuid4": _uuid("4"),
    "uuid5": _uuid("5"),
    "hexcolor": _expression(rf"#?({_HEX}{{3}}|{_HEX}{{6}})"),
    "rgbcolor": _expression(r"rgb\(\s*\d{1,3}\s*,\s*\d{1,3}\s*,\s*\d{1,3}\s*\)"),
    "creditcard": _expression(r"\d[\d -]{11,21}\d"),
    "isbn10": _expression(r"(\d[ -]?){9}[\dX]"),
    "isbn13": _expression(r"(\d[ -]?){12}\d"),
    "ssn": _expression(r"\d{3}[- ]?\d{2}[- ]?\d{4}"),
}


def matches_format(name: str, text: str) -> bool:
    """Whether a text has the form of a name."""
    check = _CHECKS.get(name)
    if check is None:
        return True
    try:
        check(text)
    except ValueError:
        return False
    return True
