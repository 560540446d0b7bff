"""Typed access to Compose fields. Unread fields are tracked, so none is silently dropped."""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from cli.compose.errors import ComposeError
from kybern.duration import parse_duration

_TRUE = ("true", "yes", "on", "y", "1")
_FALSE = ("false", "no", "off", "n", "0", "")
_SIZE = re.compile(r"([0-9]+(?:\.[0-9]+)?)\s*([bkmgt]?)(?:i?b)?")
_UNITS = {"": 1, "b": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


class Fields:
    """A mapping in a Compose file, whose keys are consumed as they are read.

    Each typed reader removes its key, and raises ComposeError with `path` if the value is invalid. Interpolation yields
    strings, so numbers and booleans may be strings too.
    """

    def __init__(self, values: object, path: str) -> None:
        if values is not None and not isinstance(values, Mapping):
            raise ComposeError(f"{path} must be a mapping, not {describe_value(values)}")
        self._left: dict[str, Any] = dict(values or {})
        self.path = path

    def __contains__(self, key: str) -> bool:
        return self._left.get(key) is not None

    def take(self, key: str) -> Any:
        """Consume a raw value; None if it is absent."""
        return self._left.pop(key, None)

    def put(self, key: str, value: Any) -> None:
        """Put a value back for another reader."""
        self._left[key] = value

    def left(self) -> dict[str, Any]:
        """Return the fields that have not been read, except null values and `x-` extensions."""
        return {k: v for k, v in self._left.items() if v is not None and not k.startswith("x-")}

    def wrong(self, key: str, value: object, rule: str) -> ComposeError:
        """Return an error that names the field, its value, and the rule that the value breaks."""
        return ComposeError(f"{self.path}.{key} must be {rule}, not {describe_value(value)}")

    def text(self, key: str) -> str | None:
        """Read a string, or None if it is absent. A number is converted to text."""
        value = self.take(key)
        if value is None or isinstance(value, str):
            return value
        if isinstance(value, int | float):
            return text_of(value)
        raise self.wrong(key, value, "a text")

    def flag(self, key: str) -> bool:
        """Read a boolean, which is false if it is absent."""
        value = self.take(key)
        if value is None or isinstance(value, bool):
            return bool(value)
        if str(value).lower() in _TRUE:
            return True
        if str(value).lower() in _FALSE:
            return False
        raise self.wrong(key, value, "true or false")

    def external(self) -> bool:
        """Read whether a definition is `external`. Older files write that as a mapping with a name."""
        if isinstance(self._left.get("external"), Mapping):
            return self.take("external") is not None
        return self.flag("external")

    def number(self, key: str) -> float | None:
        """Read a non-negative number, or None if it is absent."""
        value = self.take(key)
        if value is None or value == "":
            return None
        try:
            number = float(value)
        except (TypeError, ValueError):
            raise self.wrong(key, value, "a number") from None
        if isinstance(value, bool) or not 0 <= number < 1e15:
            raise self.wrong(key, value, "a non-negative number")
        return number

    def whole(self, key: str) -> int | None:
        """Read a non-negative integer, or None if it is absent."""
        value = self._left.get(key)
        number = self.number(key)
        if number is not None and number != int(number):
            raise self.wrong(key, value, "a whole number")
        return None if number is None else int(number)

    def texts(self, key: str) -> list[str]:
        """Read a list of strings. A single string counts as a list of one."""
        value = self.take(key)
        if value is None:
            return []
        items = value if isinstance(value, list) else [value]
        if any(isinstance(i, dict | list) or i is None for i in items):
            raise self.wrong(key, value, "a list of strings")
        return [text_of(i) for i in items]

    def pairs(self, key: str) -> dict[str, str | None]:
        """Read a mapping of strings, such as `environment`. A name without a value maps to None."""
        value = self.take(key)
        if value is None:
            return {}
        if not isinstance(value, dict) or any(isinstance(v, dict | list) for v in value.values()):
            raise self.wrong(key, value, "a mapping of names to strings")
        return {k: None if v is None else text_of(v) for k, v in value.items()}

    def section(self, key: str) -> Fields:
        """Read a nested mapping, which is empty if it is absent."""
        return Fields(self.take(key), f"{self.path}.{key}")

    def sections(self, key: str) -> list[Fields]:
        """Read a list of mappings."""
        value = self.take(key)
        if value is not None and not isinstance(value, list):
            raise self.wrong(key, value, "a list")
        return [Fields(item, f"{self.path}.{key}[{n}]") for n, item in enumerate(value or ())]

    def named(self, key: str) -> dict[str, Fields]:
        """Read a mapping of names to mappings, such as `depends_on`."""
        value = self.take(key)
        if value is not None and not isinstance(value, Mapping):
            raise self.wrong(key, value, "a mapping")
        return {name: Fields(item, f"{self.path}.{key}.{name}") for name, item in (value or {}).items()}

    def size(self, key: str) -> int | None:
        """Read a size such as `512m`, `1.5G` or a number, in bytes."""
        value = self.take(key)
        # To Docker, -1 is no limit.
        if value in (None, "", -1, "-1"):
            return None
        match = _SIZE.fullmatch(str(value).strip().lower())
        if match is None or isinstance(value, bool):
            raise self.wrong(key, value, "a size such as 512m or 2g")
        return int(float(match[1]) * _UNITS[match[2]])

    def duration(self, key: str) -> float | None:
        """Read a duration such as `1m30s` or `500ms`, in seconds."""
        value = self.take(key)
        if value is None or value == "":
            return None
        try:
            return parse_duration(str(value))
        except ValueError:
            raise self.wrong(key, value, "a duration such as 30s or 1m30s") from None


def text_of(value: object) -> str:
    """Format a YAML scalar as Compose writes it into a variable: True as `true`, and 1.0 as `1`."""
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, float) or not math.isfinite(value):
        return str(value)
    number = Decimal(repr(value)).normalize()
    if not value or -4 <= number.adjusted() < 6:
        return f"{number:f}"
    mantissa, _, exponent = f"{number:e}".partition("e")
    return f"{mantissa}e{int(exponent):+03d}"


def quantity(size: int) -> str:
    """Format bytes as a quantity, in the largest unit that divides evenly."""
    for unit, power in (("Gi", 30), ("Mi", 20), ("Ki", 10)):
        if size and size % (1 << power) == 0:
            return f"{size >> power}{unit}"
    return str(size)


def describe_value(value: object) -> str:
    """Describe a value for an error; mappings and lists only by type, since they may be long."""
    if isinstance(value, Mapping):
        return "a mapping"
    return "a list" if isinstance(value, list) else repr(value)[:80]
