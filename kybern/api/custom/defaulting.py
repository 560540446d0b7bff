"""Sets the defaults of a custom resource's schema."""

from __future__ import annotations

from typing import Any

from kybern.api.custom.structural import EMBEDDED, Structural
from kybern.api.metadata import copy_json

_TYPE_META = frozenset({"apiVersion", "kind", "metadata"})


def complete(structural: Structural, document: dict[str, Any]) -> None:
    """Drop disallowed nulls and fill in defaults, in place. Idempotent."""
    _object(structural, document, is_resource=True)


def complete_value(structural: Structural, value: Any) -> Any:
    """A copy of a value with its nested defaults filled in."""
    copied = copy_json(value)
    _value(structural, copied)
    return copied


def _value(structural: Structural, value: Any) -> None:
    if isinstance(value, dict):
        _object(structural, value, is_resource=bool(structural.get(EMBEDDED)))
    elif isinstance(value, list):
        items = structural.get("items")
        if items:
            for item in value:
                _value(items, item)


def _object(structural: Structural, value: dict[str, Any], *, is_resource: bool) -> None:
    properties = structural.get("properties") or {}
    for name, child in properties.items():
        if is_resource and name in _TYPE_META:
            continue
        if name in value:
            if value[name] is not None or child.get("nullable"):
                continue
            del value[name]
        if child.get("default") is not None:
            value[name] = copy_json(child["default"])
    others = structural.get("additionalProperties")
    for name, item in value.items():
        inner = properties.get(name) or others
        if isinstance(inner, dict) and not (is_resource and name in _TYPE_META):
            if item is None and not inner.get("nullable") and "default" in inner:
                value[name] = copy_json(inner["default"])
            _value(inner, value[name])
