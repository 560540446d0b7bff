"""The values that field selectors compare."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, lru_cache
from typing import Any, TypedDict

import msgspec

from kybern.api.kind import Resource

# Type checkers allow only literal keys.
_typed_dict: Any = TypedDict
_ALWAYS = ("metadata.name", "metadata.namespace")


def supported(resource: Resource) -> tuple[str, ...]:
    """The paths that field selectors of a resource may name."""
    always = _ALWAYS if resource.namespaced else _ALWAYS[:1]
    return (*always, *resource.selectable_fields)


def selectable(resource: Resource, document: Mapping[str, Any]) -> dict[str, str]:
    """The value under every path that field selectors of a resource may name; absent values are empty."""
    return {path: read(document) for path, read in _readers(resource)}


@lru_cache(maxsize=256)
def json_reader(resource: Resource, path: str) -> Callable[[bytes], str] | None:
    """Reads one path from an object's JSON without decoding the rest; None if its value depends on other fields."""
    if path in resource.definition.fields:
        return None
    shape: Any = Any
    for key in reversed(path.split(".")):
        shape = _typed_dict("Part", {key: shape}, total=False)
    decode, read = msgspec.json.Decoder(shape).decode, _reader(path)

    def read_json(raw: bytes) -> str:
        try:
            return read(decode(raw))
        except msgspec.ValidationError:
            # Something on the way is no object.
            return read({})

    return read_json


Reader = Callable[[Mapping[str, Any]], str]


@cache
def _readers(resource: Resource) -> tuple[tuple[str, Reader], ...]:
    return tuple((path, resource.definition.fields.get(path) or _reader(path)) for path in supported(resource))


def _reader(path: str) -> Reader:
    keys = path.split(".")

    def read(document: Mapping[str, Any]) -> str:
        value: Any = document
        for key in keys:
            value = value.get(key) if isinstance(value, dict) else None
            if value is None:
                return _ABSENT.get(path, "")
        return _text(value)

    return read


# Absent booleans and counts have the text of their zero value, as in Kubernetes.
_ABSENT: Mapping[str, str] = {"spec.unschedulable": "false", "spec.hostNetwork": "false", "status.replicas": "0"}


def _text(value: Any) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    return str(value)
