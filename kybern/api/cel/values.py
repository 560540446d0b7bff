"""Values of CEL that Python has no type of its own for, and how values are compared and shown.

null, bool, int, double, string, bytes, lists and maps are Python's; a timestamp is a `datetime`, a duration a
`timedelta`.
"""

from __future__ import annotations

import base64
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from typing import Any
from urllib.parse import SplitResult


class CompileError(ValueError):
    """An expression does not compile; the message says where and why."""


class EvaluationError(Exception):
    """An expression has no value: a missing key, a wrong type, a division by zero. `true || ERROR` is true."""


class BudgetError(Exception):
    """An evaluation costs more than it may."""


class UInt(int):
    """An unsigned number."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class TypeName:
    """What `type(x)` gives, and what names such as `int` stand for."""

    name: str


class Optional:
    """A value that may be absent."""

    __slots__ = ("present", "value")

    def __init__(self, value: Any = None, *, present: bool = True) -> None:
        self.value = value
        self.present = present

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Optional) or self.present != other.present:
            return False
        return not self.present or equal(self.value, other.value)

    __hash__ = None  # type: ignore[assignment]


NONE = Optional(present=False)


@dataclass(frozen=True, slots=True)
class Quantity:
    """A Kubernetes quantity."""

    number: Decimal


@dataclass(frozen=True, slots=True)
class Url:
    """An absolute URL, or an absolute path."""

    parts: SplitResult


@dataclass(frozen=True, slots=True)
class Ip:
    """An address."""

    address: IPv4Address | IPv6Address


@dataclass(frozen=True, slots=True)
class Cidr:
    """A network, with the address that it was written with."""

    address: IPv4Address | IPv6Address
    network: IPv4Network | IPv6Network


@dataclass(frozen=True, slots=True)
class Format:
    """A named form that texts may have."""

    name: str


_TYPES: dict[type, str] = {
    type(None): "null_type", bool: "bool", int: "int", UInt: "uint", float: "double", str: "string", bytes: "bytes",
    list: "list", dict: "map", datetime: "google.protobuf.Timestamp", timedelta: "google.protobuf.Duration",
    TypeName: "type", Optional: "optional_type", Quantity: "kubernetes.Quantity", Url: "kubernetes.URL",
    Ip: "net.IP", Cidr: "net.CIDR", Format: "kubernetes.NamedFormat",
}  # fmt: skip


def type_name(value: Any) -> str:
    """The name of a value's type."""
    name = _TYPES.get(type(value))
    if name is None:
        name = "list" if isinstance(value, list) else "map" if isinstance(value, dict) else type(value).__name__
    return name


_NUMBERS = frozenset({int, UInt, float})


def equal(left: Any, right: Any) -> bool:
    """Whether two values are the same; numbers of different types may be, `true` and 1 are not."""
    # Python finds more values equal than CEL does, never fewer, and decides in C.
    if left != right:
        return False
    kind = type(left)
    if kind is type(right) and kind not in (list, dict):
        return True
    if isinstance(left, list) and isinstance(right, list):
        return all(map(equal, left, right))
    if isinstance(left, dict) and isinstance(right, dict):
        return all(equal(value, right[key]) for key, value in left.items())
    return kind in _NUMBERS and type(right) in _NUMBERS


def format_duration(value: timedelta) -> str:
    """A duration as CEL writes it: `5400s`."""
    total = value // timedelta(microseconds=1)
    sign, total = ("-", -total) if total < 0 else ("", total)
    whole, rest = divmod(total, 10**6)
    return f"{sign}{whole}.{rest:06d}".rstrip("0") + "s" if rest else f"{sign}{whole}s"


def format_timestamp(value: datetime) -> str:
    """A timestamp as CEL writes it: in UTC, with a fraction when there is one."""
    text = value.astimezone(UTC).replace(tzinfo=None).isoformat()
    return (text.rstrip("0") if "." in text else text) + "Z"


def number(value: float) -> str:
    """A double as CEL writes it: `1`, `1.5`, `1e+21`."""
    if value in (float("inf"), float("-inf")):
        return "+Inf" if value > 0 else "-Inf"
    if value != value:  # noqa: PLR0124 - only NaN differs from itself
        return "NaN"
    if value == int(value) and abs(value) < 1e21:
        return str(int(value))
    return repr(value)


def to_json(value: Any) -> Any:
    """A value as it stands in a document.

    Raises:
        EvaluationError: when JSON cannot represent the value.
    """
    if value is None or isinstance(value, bool | str | float):
        return value
    if isinstance(value, int):
        return int(value)
    if isinstance(value, list):
        return [to_json(item) for item in value]
    if isinstance(value, dict):
        return {str(key): to_json(item) for key, item in value.items()}
    if isinstance(value, datetime):
        return format_timestamp(value)
    if isinstance(value, timedelta):
        return format_duration(value)
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    raise EvaluationError(f"a value of type {type_name(value)} cannot be written into an object")
