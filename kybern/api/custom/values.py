"""Validates values against a custom resource's schema, with Kubernetes' messages."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from kybern.api import formats, patterns
from kybern.api.cel.values import equal
from kybern.api.custom.structural import EMBEDDED, INT_OR_STRING, Structural
from kybern.api.errors import Cause, CauseType
from kybern.api.validation.field import Causes, duplicate, not_supported, required, show, too_long, too_many

_INTEGERS = {"int32": 2**31, "int64": 2**63}
_TYPE_META = frozenset({"apiVersion", "kind", "metadata"})
# As many complaints as an answer has.
_MOST = 100


def validate(structural: Structural, document: Mapping[str, Any], old: Mapping[str, Any] | None = None) -> Causes:
    """The validation errors of an object.

    Values that are as in `old` pass (ratcheting): a stricter schema must not keep finalizers from being removed.
    """
    causes: Causes = []
    _value(structural, document, "", causes, old, whole=True)
    return causes[:_MOST]


def validate_value(structural: Structural, value: Any, path: str) -> Causes:
    """The validation errors of the value at `path`."""
    causes: Causes = []
    _value(structural, value, path, causes)
    return causes[:_MOST]


def _value(structural: Structural, value: Any, path: str, out: Causes, old: Any = None, *, whole: bool = False) -> None:
    if len(out) >= _MOST or (old is not None and equal(value, old)):
        return
    if value is None and structural.get("nullable"):
        return
    if not _typed(structural, value, path, out):
        return
    _combined(structural, value, path, out)
    if structural.get("enum") is not None and not any(equal(value, known) for known in structural["enum"]):
        out.append(_not_supported(path, value, structural["enum"]))
    if isinstance(value, str):
        _text(structural, value, path, out)
    elif isinstance(value, dict):
        _object(
            structural,
            value,
            path,
            out,
            old if isinstance(old, dict) else {},
            whole=whole or bool(structural.get(EMBEDDED)),
        )
    elif isinstance(value, list):
        _list(structural, value, path, out, old if isinstance(old, list) else [])
    elif isinstance(value, int | float) and not isinstance(value, bool):
        _number(structural, value, path, out)


def _invalid(path: str, value: Any, detail: str, kind: str = CauseType.INVALID) -> Cause:
    return Cause(path or "<nil>", f"Invalid value: {_shown(value)}: {detail}", kind)


def _shown(value: Any) -> str:
    # Whole objects would fill the screen; Kubernetes shows their type.
    return '"object"' if isinstance(value, dict) else '"array"' if isinstance(value, list) else show(value)


def _not_supported(path: str, value: Any, known: list[Any]) -> Cause:
    if all(isinstance(k, str) for k in known):
        return not_supported(path, value, known)
    return Cause(
        path,
        f"Unsupported value: {show(value)}: supported values: {', '.join(map(show, known))}",
        "FieldValueNotSupported",
    )


# --- types


def _type_of(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "boolean"
    if isinstance(value, int) or (isinstance(value, float) and value.is_integer()):
        return "integer"
    names = {float: "number", str: "string", list: "array"}
    return names.get(type(value), "object")


def _typed(structural: Structural, value: Any, path: str, out: Causes) -> bool:
    wanted, actual = structural.get("type"), _type_of(value)
    if structural.get(INT_OR_STRING):
        if actual in ("integer", "string"):
            return True
        wanted = "integer,string"
    elif wanted is None or wanted == actual or (wanted == "number" and actual == "integer"):
        return True
    text = f'{path or "<nil>"} in body must be of type {wanted}: "{actual}"'
    out.append(Cause(path, f'Invalid value: "{actual}": {text}', CauseType.TYPE_INVALID))
    return False


# --- combinations


def _fits(structural: Structural, value: Any, path: str) -> bool:
    found: Causes = []
    _value(structural, value, path, found)
    return not found


def _combined(structural: Structural, value: Any, path: str, out: Causes) -> None:
    where = f'"{path}"'
    for part in structural.get("allOf") or ():
        _value(part, value, path, out)
    some = structural.get("anyOf")
    if some and not any(_fits(part, value, path) for part in some):
        out.append(_invalid(path, value, f"{where} must validate at least one schema (anyOf)"))
    one = structural.get("oneOf")
    if one:
        count = sum(_fits(part, value, path) for part in one)
        if count != 1:
            found = "none valid" if not count else f"{count} valid alternatives"
            text = f"{where} must validate one and only one schema (oneOf). Found {found}"
            out.append(_invalid(path, value, text))
    excluded = structural.get("not")
    if excluded is not None and _fits(excluded, value, path):
        out.append(_invalid(path, value, f"{where} must not validate the schema (not)"))


# --- scalars


def _text(structural: Structural, value: str, path: str, out: Causes) -> None:
    longest, shortest = structural.get("maxLength"), structural.get("minLength")
    if longest is not None and len(value) > longest:
        out.append(too_long(path, longest))
    if shortest is not None and len(value) < shortest:
        out.append(_invalid(path, value, f"{path} in body should be at least {shortest} chars long"))
    pattern = structural.get("pattern")
    if pattern and not patterns.matches(pattern, value):
        out.append(_invalid(path, value, f"{path} in body should match '{pattern}'"))
    form = structural.get("format")
    if form and not formats.fits(form, value):
        text = f"{path} in body must be of type {form}: {show(value)}"
        out.append(_invalid(path, value, text, CauseType.TYPE_INVALID))


def _number(structural: Structural, value: int | float, path: str, out: Causes) -> None:
    high, low = structural.get("maximum"), structural.get("minimum")
    if high is not None and (value >= high if structural.get("exclusiveMaximum") else value > high):
        word = "less than" if structural.get("exclusiveMaximum") else "less than or equal to"
        out.append(_invalid(path, value, f"{path} in body should be {word} {show(high)}"))
    if low is not None and (value <= low if structural.get("exclusiveMinimum") else value < low):
        word = "greater than" if structural.get("exclusiveMinimum") else "greater than or equal to"
        out.append(_invalid(path, value, f"{path} in body should be {word} {show(low)}"))
    factor = structural.get("multipleOf")
    if factor and not _divides(factor, value):
        out.append(_invalid(path, value, f"{path} in body should be a multiple of {show(factor)}"))
    bound = _INTEGERS.get(structural.get("format", ""))
    if bound is not None and not -bound <= value < bound:
        text = f"{path} in body must be of type {structural['format']}: {show(value)}"
        out.append(_invalid(path, value, text, CauseType.TYPE_INVALID))


def _divides(factor: float, value: float) -> bool:
    quotient = value / factor
    return math.isclose(quotient, round(quotient), rel_tol=1e-12, abs_tol=1e-12)


# --- objects and lists


def _object(
    structural: Structural, value: dict[str, Any], path: str, out: Causes, old: Mapping[str, Any], *, whole: bool
) -> None:
    most, least = structural.get("maxProperties"), structural.get("minProperties")
    if most is not None and len(value) > most:
        out.append(too_many(path, len(value), most))
    if least is not None and len(value) < least:
        out.append(_invalid(path, value, f"{path} in body should have at least {least} properties"))
    for name in structural.get("required") or ():
        if name not in value:
            out.append(required(_member(path, name)))
    properties = structural.get("properties") or {}
    others = structural.get("additionalProperties")
    for name, item in value.items():
        if whole and name in _TYPE_META:
            _restricted(properties.get(name), item, name, path, out)
        elif name in properties:
            _value(properties[name], item, _member(path, name), out, old.get(name))
        elif isinstance(others, dict):
            _value(others, item, f"{path}.{name}" if path else name, out, old.get(name))


def _restricted(structural: Structural | None, value: Any, name: str, path: str, out: Causes) -> None:
    """Of the metadata, a definition may only restrict names."""
    if structural and name == "metadata" and isinstance(value, dict):
        for field in ("name", "generateName"):
            rules = (structural.get("properties") or {}).get(field)
            if rules and field in value:
                _value(rules, value[field], _member(path, f"metadata.{field}"), out)


def _member(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


def _list(structural: Structural, value: list[Any], path: str, out: Causes, old: list[Any]) -> None:
    most, least = structural.get("maxItems"), structural.get("minItems")
    if most is not None and len(value) > most:
        out.append(too_many(path, len(value), most))
    if least is not None and len(value) < least:
        out.append(_invalid(path, value, f"{path} in body should have at least {least} items"))
    items = structural.get("items")
    if items:
        keys = structural.get("x-kubernetes-list-map-keys") or ()
        for index, (item, was) in enumerate(paired(keys, value, old)):
            _value(items, item, f"{path}[{index}]", out, was)
    key = _KEYS.get(structural.get("x-kubernetes-list-type", ""))
    if key is not None:
        _unique(key(structural, value), path, out)


def paired(keys: Sequence[str], new: list[Any], old: Any) -> Iterator[tuple[Any, Any]]:
    """Pairs of new and old items. Only items of keyed lists can be matched up."""
    if not keys or not isinstance(old, list):
        return ((item, None) for item in new)
    before = {tuple(map(str, map(item.get, keys))): item for item in old if isinstance(item, dict)}
    return ((i, before.get(tuple(map(str, map(i.get, keys)))) if isinstance(i, dict) else None) for i in new)


def _by_keys(structural: Structural, value: list[Any]) -> Iterator[Any]:
    names = structural.get("x-kubernetes-list-map-keys") or ()
    return ({n: item[n] for n in names if n in item} if isinstance(item, dict) else item for item in value)


_KEYS: Mapping[str, Callable[[Structural, list[Any]], Iterator[Any]]] = {
    "set": lambda _, value: iter(value),
    "map": _by_keys,
}


def _unique(keys: Iterator[Any], path: str, out: Causes) -> None:
    seen = set()
    for index, key in enumerate(keys):
        text = show(dict(sorted(key.items())) if isinstance(key, dict) else key)
        if text in seen:
            out.append(duplicate(f"{path}[{index}]", key))
        seen.add(text)
