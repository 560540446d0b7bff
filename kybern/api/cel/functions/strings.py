"""String functions: search, split, replace, regular expressions, `format`, and Kubernetes' name formats."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from kybern.api.cel.values import (
    NONE,
    EvaluationError,
    Format,
    Optional,
    TypeName,
    format_duration,
    format_timestamp,
    number,
)
from kybern.api.syntax import formats, names, regex

# The longest string that a function may build.
_MAX_STRING_LENGTH = 4 << 20


def _bounded(length: int) -> None:
    if length > _MAX_STRING_LENGTH:
        raise EvaluationError(f"a string of {length} characters is longer than {_MAX_STRING_LENGTH}")


def _join(parts: Sequence[Any], separator: str = "") -> str:
    if not all(isinstance(p, str) for p in parts):
        raise EvaluationError("no such overload: join")
    _bounded(sum(map(len, parts)) + len(separator) * len(parts))
    return separator.join(parts)


def _replace(text: str, old: str, new: str, limit: int = -1) -> str:
    count = text.count(old) if limit < 0 else min(limit, text.count(old))
    _bounded(len(text) + count * len(new))
    return text.replace(old, new, limit)


def _split(text: str, separator: str, limit: int = -1) -> list[str]:
    if limit == 0:
        return []
    if not separator:
        return list(text) if limit < 0 else [*text[: limit - 1], text[limit - 1 :]]
    return text.split(separator, limit - 1 if limit > 0 else -1)


def _substring(text: str, start: int, end: int | None = None) -> str:
    stop = len(text) if end is None else end
    if not 0 <= start <= stop <= len(text):
        raise EvaluationError(f"index out of range: {start if end is None else end}")
    return text[start:stop]


def _char_at(text: str, index: int) -> str:
    if not 0 <= index <= len(text):
        raise EvaluationError(f"index out of range: {index}")
    return text[index : index + 1]


def _index(text: str, part: str, offset: int = 0) -> int:
    if not 0 <= offset <= len(text):
        raise EvaluationError(f"index out of range: {offset}")
    return text.find(part, offset)


def _last_index(text: str, part: str, offset: int | None = None) -> int:
    if offset is None:
        return text.rfind(part)
    if not 0 <= offset <= len(text):
        raise EvaluationError(f"index out of range: {offset}")
    return text.rfind(part, 0, offset + len(part))


# --- regular expressions


def _pattern(expression: str) -> Any:
    try:
        return regex.compiled(expression)
    except ValueError as error:
        raise EvaluationError(str(error)) from None


def _find(text: str, expression: str) -> str:
    match = _pattern(expression).search(text)
    return "" if match is None else str(match.group(0))


def _find_all(text: str, expression: str, limit: int = -1) -> list[str]:
    matches: list[str] = []
    for match in _pattern(expression).finditer(text):
        if 0 <= limit <= len(matches):
            break
        matches.append(match.group(0))
    return matches


# --- format


def format_value(value: Any) -> str:
    """A value as `%s` writes it."""
    if isinstance(value, str):
        return value
    if value is None or isinstance(value, bool):
        return {None: "null", True: "true", False: "false"}[value]
    if isinstance(value, float):
        return number(value)
    if isinstance(value, list):
        return f"[{_join([format_value(v) for v in value], ', ')}]"
    if isinstance(value, dict):
        entries = sorted((format_value(k), format_value(v)) for k, v in value.items())
        return "{" + _join([f"{k}: {v}" for k, v in entries], ", ") + "}"
    if isinstance(value, datetime):
        return format_timestamp(value)
    if isinstance(value, timedelta):
        return format_duration(value)
    if isinstance(value, bytes):
        return value.decode(errors="replace")
    if isinstance(value, TypeName):
        return value.name
    if isinstance(value, int):
        return str(int(value))
    raise EvaluationError("error during formatting: no such overload")


_MAX_PRECISION = 1000


def _format(template: str, arguments: Sequence[Any]) -> str:
    result: list[str] = []
    place, waiting = 0, iter(arguments)
    while (mark := template.find("%", place)) >= 0:
        result.append(template[place:mark])
        clause, place = _clause(template, mark + 1)
        if clause == "%":
            result.append("%")
            continue
        try:
            value = next(waiting)
        except StopIteration:
            raise EvaluationError("index out of range: more clauses than arguments") from None
        result.append(_formatted(clause, value))
    return _join([*result, template[place:]])


def _clause(template: str, place: int) -> tuple[str, int]:
    end = place
    while end < len(template) and (template[end] == "." or template[end].isdigit()):
        end += 1
    if end >= len(template):
        raise EvaluationError("unexpected end of string")
    precision = template[place + 1 : end]
    if precision and int(precision[:9]) > _MAX_PRECISION:
        raise EvaluationError(f"precision {precision[:9]} is larger than {_MAX_PRECISION}")
    return template[place : end + 1], end + 1


def _formatted(clause: str, value: Any) -> str:
    verb, precision = clause[-1], clause[1:-1] or "6"
    numeric = isinstance(value, int | float) and not isinstance(value, bool)
    if verb == "s":
        return format_value(value)
    if verb in "fe" and numeric:
        return f"{value:.{precision}{verb}}"
    if verb == "d" and numeric:
        return format_value(value)
    if verb in "box" + "X" and isinstance(value, int):
        return format(int(value), verb)
    if verb in "xX" and isinstance(value, str | bytes):
        text = (value.encode() if isinstance(value, str) else value).hex()
        return text.upper() if verb == "X" else text
    if verb not in "sfedboxX":
        raise EvaluationError(f'unrecognized formatting clause "{verb}"')
    raise EvaluationError(f"error during formatting: %{verb} does not take this value")


# --- named formats


def _prefix(rule: Callable[[str], tuple[str, ...]]) -> Callable[[str], tuple[str, ...]]:
    # The beginning of a name may end in a dash, since something follows.
    return lambda text: rule(text[:-1] + "a" if text.endswith("-") else text)


def _form(name: str, article: str) -> Callable[[str], tuple[str, ...]]:
    return lambda text: () if formats.matches_format(name, text) else (f"must be {article}",)


_NAMED: Mapping[str, Callable[[str], tuple[str, ...]]] = {
    "dns1123Label": names.label,
    "dns1123Subdomain": names.subdomain,
    "dns1035Label": names.label_1035,
    "dns1123LabelPrefix": _prefix(names.label),
    "dns1123SubdomainPrefix": _prefix(names.subdomain),
    "dns1035LabelPrefix": _prefix(names.label_1035),
    "qualifiedName": names.qualified,
    "labelValue": names.label_value,
    "uri": _form("uri", "a URI"),
    "uuid": _form("uuid", "a UUID"),
    "byte": _form("byte", "base64"),
    "date": _form("date", "a date, YYYY-MM-DD"),
    "datetime": _form("datetime", "a time as in RFC 3339"),
}


def _validate(form: Format, text: str) -> Optional:
    complaints = _NAMED[form.name](text)
    return Optional(list(complaints)) if complaints else NONE


def _ascii(text: str, change: Callable[[str], str]) -> str:
    return "".join(change(c) if c.isascii() else c for c in text)


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "string.charAt(int): string": _char_at,
    "string.indexOf(string): int": _index,
    "string.indexOf(string, int): int": _index,
    "string.lastIndexOf(string): int": _last_index,
    "string.lastIndexOf(string, int): int": _last_index,
    "string.lowerAscii(): string": lambda t: _ascii(t, str.lower),
    "string.upperAscii(): string": lambda t: _ascii(t, str.upper),
    "string.replace(string, string): string": _replace,
    "string.replace(string, string, int): string": _replace,
    "string.split(string): list": _split,
    "string.split(string, int): list": _split,
    "string.substring(int): string": _substring,
    "string.substring(int, int): string": _substring,
    "string.trim(): string": str.strip,
    "string.reverse(): string": lambda t: t[::-1],
    "string.format(list): string": _format,
    "list.join(): string": _join,
    "list.join(string): string": _join,
    "string.find(string): string": _find,
    "string.findAll(string): list": _find_all,
    "string.findAll(string, int): list": _find_all,
    "jsonpatch.escapeKey(string): string": lambda t: t.replace("~", "~0").replace("/", "~1"),
    "format.named(string): Optional": lambda n: Optional(Format(n)) if n in _NAMED else NONE,
    "Format.validate(string): Optional": _validate,
    **{f"format.{name}(): Format": partial(Format, name) for name in _NAMED},
}
