"""Validates values against a custom resource's schema, with Kubernetes' messages."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from kybern.api.cel.values import equal
from kybern.api.custom.structural import EMBEDDED, INT_OR_STRING, Structural
from kybern.api.decoding import MAX_SHOWN_KEY
from kybern.api.errors import Cause, CauseType
from kybern.api.field_errors import Causes, duplicate, not_supported, required, show, too_long, too_many
from kybern.api.syntax import formats, regex

_INTEGERS = {"int32": 2**31, "int64": 2**63}
_TYPE_META = frozenset({"apiVersion", "kind", "metadata"})
# As many complaints as an answer has.
_MAX_ERRORS = 100


def validate(structural: Structural, document: Mapping[str, Any], old: Mapping[str, Any] | None = None) -> Causes:
    """The validation errors of an object.

    Values that are as in `old` pass (ratcheting): a stricter schema must not keep finalizers from being removed.
    """
    causes: Causes = []
    _value(structural, document, "", causes, old, is_resource=True)
    return causes[:_MAX_ERRORS]


def validate_value(structural: Structural, value: Any, path: str) -> Causes:
    """The validation errors of the value at `path`."""
    causes: Causes = []
    _value(structural, value, path, causes)
    return causes[:_MAX_ERRORS]


def _value(
    structural: Structural, value: Any, path: str, out: Causes, old: Any = None, *, is_resource: bool = False
) -> None:
    if len(out) >= _MAX_ERRORS or (old is not None and equal(value, old)):
        return
    if value is None and structural.get("nullable"):
        return
    if not _typed(structural, value, path, out):
        return
    _combined(structural, value, path, out)
    if structural.get("enum") is not None and not any(equal(value, allowed) for allowed in structural["enum"]):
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
            is_resource=is_resource or bool(structural.get(EMBEDDED)),
        )
    elif isinstance(value, list):
        _list(structural, value, path, out, old if isinstance(old, list) else [])
    elif isinstance(value, int | float) and not isinstance(value, bool):
        _number(structural, value, path, out)


def _invalid(path: str, value: Any, detail: str, kind: str = CauseType.INVALID) -> Cause:
    return Cause(path or "<nil>", f"Invalid value: {_format_value(value)}: {detail}", kind)


def _format_value(value: Any) -> str:
    # Whole objects would fill the screen; Kubernetes shows their type.
    return '"object"' if isinstance(value, dict) else '"array"' if isinstance(value, list) else show(value)


def _not_supported(path: str, value: Any, supported: list[Any]) -> Cause:
    if all(isinstance(k, str) for k in supported):
        return not_supported(path, value, supported)
    return Cause(
        path,
        f"Unsupported value: {show(value)}: supported values: {', '.join(map(show, supported))}",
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
    expected, actual = structural.get("type"), _type_of(value)
    if structural.get(INT_OR_STRING):
        if actual in ("integer", "string"):
            return True
        expected = "integer,string"
    elif expected is None or expected == actual or (expected == "number" and actual == "integer"):
        return True
    text = f'{path or "<nil>"} in body must be of type {expected}: "{actual}"'
    out.append(Cause(path, f'Invalid value: "{actual}": {text}', CauseType.TYPE_INVALID))
    return False


# --- combinations


def _fits(structural: Structural, value: Any, path: str) -> bool:
    causes: Causes = []
    _value(structural, value, path, causes)
    return not causes


def _combined(structural: Structural, value: Any, path: str, out: Causes) -> None:
    where = f'"{path}"'
    for part in structural.get("allOf") or ():
        _value(part, value, path, out)
    any_of = structural.get("anyOf")
    if any_of and not any(_fits(part, value, path) for part in any_of):
        out.append(_invalid(path, value, f"{where} must validate at least one schema (anyOf)"))
    one_of = structural.get("oneOf")
    if one_of:
        count = sum(_fits(part, value, path) for part in one_of)
        if count != 1:
            detail = "none valid" if not count else f"{count} valid alternatives"
            text = f"{where} must validate one and only one schema (oneOf). Found {detail}"
            out.append(_invalid(path, value, text))
    excluded = structural.get("not")
    if excluded is not None and _fits(excluded, value, path):
        out.append(_invalid(path, value, f"{where} must not validate the schema (not)"))


# --- scalars


def _text(structural: Structural, value: str, path: str, out: Causes) -> None:
    max_length, min_length = structural.get("maxLength"), structural.get("minLength")
    if max_length is not None and len(value) > max_length:
        out.append(too_long(path, max_length))
    if min_length is not None and len(value) < min_length:
        out.append(_invalid(path, value, f"{path} in body should be at least {min_length} chars long"))
    pattern = structural.get("pattern")
    if pattern and not regex.matches(pattern, value):
        out.append(_invalid(path, value, f"{path} in body should match '{pattern}'"))
    form = structural.get("format")
    if form and not formats.matches_format(form, value):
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
    structural: Structural, value: dict[str, Any], path: str, out: Causes, old: Mapping[str, Any], *, is_resource: bool
) -> None:
    maximum, minimum = structural.get("maxProperties"), structural.get("minProperties")
    if maximum is not None and len(value) > maximum:
        out.append(too_many(path, len(value), maximum))
    if minimum is not None and len(value) < minimum:
        out.append(_invalid(path, value, f"{path} in body should have at least {minimum} properties"))
    for name in structural.get("required") or ():
        if name not in value:
            out.append(required(_member(path, name)))
    properties = structural.get("properties") or {}
    others = structural.get("additionalProperties")
    for name, item in value.items():
        if is_resource and name in _TYPE_META:
            _restricted(properties.get(name), item, name, path, out)
        elif name in properties:
            _value(properties[name], item, _member(path, name), out, old.get(name))
        elif isinstance(others, dict):
            _value(others, item, _member(path, name[:MAX_SHOWN_KEY]), out, old.get(name))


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
    max_items, min_items = structural.get("maxItems"), structural.get("minItems")
    if max_items is not None and len(value) > max_items:
        out.append(too_many(path, len(value), max_items))
    if min_items is not None and len(value) < min_items:
        out.append(_invalid(path, value, f"{path} in body should have at least {min_items} items"))
    items = structural.get("items")
    if items:
        keys = structural.get("x-kubernetes-list-map-keys") or ()
        for index, (item, old_item) in enumerate(correlate_items(keys, value, old)):
            _value(items, item, f"{path}[{index}]", out, old_item)
    key = _KEYS.get(structural.get("x-kubernetes-list-type", ""))
    if key is not None:
        _unique(key(structural, value), path, out)


def correlate_items(keys: Sequence[str], new: list[Any], old: Any) -> Iterator[tuple[Any, Any]]:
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
        if text in seen and len(out) < _MAX_ERRORS:
            out.append(duplicate(f"{path}[{index}]", key))
        seen.add(text)
