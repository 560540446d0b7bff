"""The functions of CEL itself: `size`, conversions between types, parts of times, optional values."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from kybern.api.cel.functions.strings import format_value
from kybern.api.cel.operators import checked_integer
from kybern.api.cel.values import (
    NONE,
    EvaluationError,
    Ip,
    Optional,
    Quantity,
    TypeName,
    UInt,
    type_name,
)
from kybern.api.syntax import formats, regex


def _matches(text: str, expression: str) -> bool:
    try:
        return regex.matches(expression, text)
    except ValueError as error:
        raise EvaluationError(str(error)) from None


# --- conversions


def _integer(value: Any) -> int:
    return checked_integer(_number(value))


def _number(value: Any) -> int:
    if isinstance(value, str):
        try:
            return int(value if value.isascii() and "_" not in value and value == value.strip() else "")
        except ValueError:
            raise EvaluationError(f"type conversion error from 'string' to 'int': {value!r}") from None
    if isinstance(value, datetime):
        return math.floor(value.timestamp())
    if isinstance(value, timedelta):
        return value // timedelta(microseconds=1) * 1000
    if isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value):
        return int(value)
    raise EvaluationError(f"no such overload: int({type_name(value)})")


def _double(value: Any) -> float:
    try:
        if isinstance(value, str | int | float) and not isinstance(value, bool):
            return float(value)
    except ValueError:
        raise EvaluationError(f"type conversion error from 'string' to 'double': {value!r}") from None
    raise EvaluationError(f"no such overload: double({type_name(value)})")


def _bool(value: Any) -> bool:
    if isinstance(value, bool):
        return value
    spellings = {"true": True, "True": True, "TRUE": True, "t": True, "1": True,
             "false": False, "False": False, "FALSE": False, "f": False, "0": False}  # fmt: skip
    if isinstance(value, str) and value in spellings:
        return spellings[value]
    raise EvaluationError(f"type conversion error from '{type_name(value)}' to 'bool'")


def _string(value: Any) -> str:
    if isinstance(value, Ip):
        return str(value.address)
    if isinstance(value, list | dict | TypeName | Quantity) or value is None:
        raise EvaluationError(f"no such overload: string({type_name(value)})")
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            raise EvaluationError("invalid UTF-8 in bytes, cannot convert to string") from None
    return format_value(value)


def _parsed(parse: Callable[[str], Any], *result_type: type) -> Callable[[Any], Any]:
    def convert(value: Any) -> Any:
        if isinstance(value, result_type):
            return value
        if not isinstance(value, str):
            raise EvaluationError(f"no such overload: conversion of {type_name(value)}")
        try:
            return parse(value)
        except ValueError as error:
            raise EvaluationError(str(error)) from None

    return convert


_timestamp = _parsed(formats.parse_timestamp, datetime)


def _to_timestamp(value: Any) -> datetime:
    if type(value) is int:
        try:
            return datetime.fromtimestamp(value, UTC)
        except (OverflowError, ValueError, OSError):
            raise EvaluationError("timestamp overflow") from None
    result: datetime = _timestamp(value)
    return result


# --- parts of times


def _zone(name: str) -> tzinfo:
    if name[:1] in ("+", "-") or name[:1].isdigit():
        hours, _, minutes = name.lstrip("+-").partition(":")
        if hours.isdigit() and minutes.isdigit() and int(hours) < 24 and int(minutes) < 60:
            offset = timedelta(hours=int(hours), minutes=int(minutes))
            return timezone(-offset if name[0] == "-" else offset)
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise EvaluationError(f"unknown time zone {name}") from None


def _part(read: Callable[[datetime], int]) -> Callable[..., int]:
    return lambda value, zone="UTC": read(value.astimezone(UTC if zone == "UTC" else _zone(zone)))


_PARTS: Mapping[str, Callable[[datetime], int]] = {
    "getFullYear": lambda t: t.year,
    "getMonth": lambda t: t.month - 1,
    "getDate": lambda t: t.day,
    "getDayOfMonth": lambda t: t.day - 1,
    "getDayOfWeek": lambda t: t.isoweekday() % 7,
    "getDayOfYear": lambda t: t.timetuple().tm_yday - 1,
    "getHours": lambda t: t.hour,
    "getMinutes": lambda t: t.minute,
    "getSeconds": lambda t: t.second,
    "getMilliseconds": lambda t: t.microsecond // 1000,
}


def _units(unit: timedelta) -> Callable[[timedelta], int]:
    return lambda value: int(value / unit)


# --- optional values


def _value(optional: Optional) -> Any:
    if not optional.present:
        raise EvaluationError("optional.none() dereference")
    return optional.value


def _non_zero(value: Any) -> Optional:
    zero = value is None or (isinstance(value, str | bytes | list | dict | int | float | timedelta) and not value)
    return NONE if zero else Optional(value)


# Standard functions, which the type checker already knows.
FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    **{f"{kind}.size(): int": len for kind in ("string", "bytes", "list", "map")},
    **{f"size({kind}): int": len for kind in ("string", "bytes", "list", "map")},
    "string.contains(string): bool": lambda text, part: part in text,
    "string.startsWith(string): bool": str.startswith,
    "string.endsWith(string): bool": str.endswith,
    "string.matches(string): bool": _matches,
    "matches(string, string): bool": _matches,
    "int(dyn): int": _integer,
    "uint(dyn): uint": lambda v: checked_integer(_number(v), UInt),
    "double(dyn): double": _double,
    "bool(dyn): bool": _bool,
    "string(dyn): string": _string,
    "bytes(string): bytes": str.encode,
    "bytes(bytes): bytes": bytes,
    "dyn(dyn): dyn": lambda v: v,
    "type(dyn): type": lambda v: TypeName(type_name(v)),
    "timestamp(dyn): timestamp": _to_timestamp,
    "duration(dyn): duration": _parsed(formats.duration, timedelta),
    **{f"timestamp.{name}(): int": _part(read) for name, read in _PARTS.items()},
    **{f"timestamp.{name}(string): int": _part(read) for name, read in _PARTS.items()},
    "duration.getHours(): int": _units(timedelta(hours=1)),
    "duration.getMinutes(): int": _units(timedelta(minutes=1)),
    "duration.getSeconds(): int": _units(timedelta(seconds=1)),
    "duration.getMilliseconds(): int": _units(timedelta(milliseconds=1)),
    "optional.of(dyn): Optional": Optional,
    "optional.none(): Optional": lambda: NONE,
    "optional.ofNonZeroValue(dyn): Optional": _non_zero,
    "Optional.hasValue(): bool": lambda o: o.present,
    "Optional.value(): dyn": _value,
}
