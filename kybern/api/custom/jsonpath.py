"""JSONPath, as columns and scale use it: `.spec.hosts[0]`, `.status.conditions[?(@.type=="Ready")].status`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Any

Step = Callable[[Any], Iterable[Any]]

_NAME = r"(?:\\.|[^.\[\]'\\])+"
_TOKEN = re.compile(
    rf"""\.\.(?P<deep>{_NAME}|\*)
      |\.?\[\?\((?P<filter>[^\]]+)\)\]
      |\.?\['(?P<quoted>(?:\\.|[^'\\])*)'\]
      |\.?\[(?P<range>-?\d*(?::-?\d*){{0,2}}|\*)\]
      |\.(?P<name>{_NAME}|\*)""",
    re.VERBOSE,
)
_FILTER = re.compile(r"""\s*@(?P<path>[^=!<>\s]*)\s*(?:(?P<operator>==|!=|<=|>=|<|>)\s*(?P<value>.+?))?\s*""")
_MAX_LENGTH = 1024


class PathError(ValueError):
    """A malformed path; the message says what is wrong."""


class Path:
    """A path that is ready to be followed."""

    def __init__(self, text: str) -> None:
        """Read a path.

        Raises:
            PathError: when the text is none.
        """
        inner = text[1:-1] if text.startswith("{") and text.endswith("}") else text
        if not inner or len(inner) > _MAX_LENGTH:
            raise PathError("must be a simple json path starting with .")
        inner = inner.removeprefix("$").removeprefix("@")
        self._steps: list[Step] = []
        place = 0
        while place < len(inner) and inner != ".":
            match = _TOKEN.match(inner, place)
            if match is None or match.end() == place:
                raise PathError(f"is an invalid json path: unexpected text at {inner[place:]!r}")
            self._steps.append(_step(match))
            place = match.end()

    def find(self, document: Any) -> list[Any]:
        """The values that the path leads to."""
        values: list[Any] = [document]
        for step in self._steps:
            values = [value for item in values for value in step(item)]
        return values


def _step(match: re.Match[str]) -> Step:
    name = match["name"] if match["quoted"] is None else None
    if match["deep"] is not None:
        return _deep(_unescaped(match["deep"]))
    if match["filter"] is not None:
        return _filter(match["filter"])
    if match["range"] is not None:
        return _range(match["range"])
    if name == "*":
        return _children
    return _field(_unescaped(name if name is not None else match["quoted"]))


def _unescaped(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text)


def _field(name: str) -> Step:
    return lambda value: [value[name]] if isinstance(value, dict) and name in value else []


def _children(value: Any) -> Iterable[Any]:
    return value.values() if isinstance(value, dict) else value if isinstance(value, list) else []


def _deep(name: str) -> Step:
    def find(value: Any) -> Iterable[Any]:
        if isinstance(value, dict) and (name == "*" or name in value):
            yield from value.values() if name == "*" else [value[name]]
        for child in _children(value):
            yield from find(child)

    return find


def _range(text: str) -> Step:
    if text == "*" or not text:
        return _children
    if ":" not in text:
        index = int(text)
        return lambda value: value[index:][:1] if isinstance(value, list) and -len(value) <= index else []
    part = slice(*(int(p) if p else None for p in text.split(":")))
    if part.step == 0:
        raise PathError("is an invalid json path: the step of a range must not be 0")
    return lambda value: value[part] if isinstance(value, list) else []


_COMPARE: dict[str, Callable[[Any, Any], bool]] = {
    "==": lambda a, b: a == b,
    "!=": lambda a, b: a != b,
    "<": lambda a, b: a < b,
    "<=": lambda a, b: a <= b,
    ">": lambda a, b: a > b,
    ">=": lambda a, b: a >= b,
}


def _filter(text: str) -> Step:
    match = _FILTER.fullmatch(text)
    if match is None:
        raise PathError(f"is an invalid json path: unrecognized filter {text!r}")
    path = Path(match["path"] or ".")
    if match["operator"] is None:
        return lambda value: [item for item in _children(value) if path.find(item)]
    compare, operand = _COMPARE[match["operator"]], _literal(match["value"])

    def fits(item: Any) -> bool:
        for value in path.find(item):
            if isinstance(value, bool) == isinstance(operand, bool) and isinstance(value, type(operand) | int | float):
                try:
                    return compare(value, operand)
                except TypeError:
                    return False
        return False

    return lambda value: [item for item in _children(value) if fits(item)]


def _literal(text: str) -> Any:
    if text[:1] in "'\"" and text[-1:] == text[:1] and len(text) > 1:
        return _unescaped(text[1:-1])
    if text in ("true", "false"):
        return text == "true"
    try:
        return int(text) if text.lstrip("-").isdigit() else float(text)
    except ValueError:
        raise PathError(f"is an invalid json path: unrecognized value {text!r}") from None
