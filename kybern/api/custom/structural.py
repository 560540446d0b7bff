"""The schema of a custom resource, in the form that the other modules read: the definition's own JSON, made smaller.

Generated definitions are repetitive: one may contain a pod template twenty times. Descriptions are dropped and equal
parts are shared, so anything derived from a part (`kybern.api.custom.schema`) is built once.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

Structural = dict[str, Any]

_TEXTS = frozenset({"description", "example", "externalDocs", "title", "id", "$schema"})
_MAPS = frozenset({"properties", "patternProperties", "definitions"})
_LISTS = frozenset({"allOf", "anyOf", "oneOf"})
_SINGLE = frozenset({"items", "additionalProperties", "not"})

PRESERVES = "x-kubernetes-preserve-unknown-fields"
EMBEDDED = "x-kubernetes-embedded-resource"
INT_OR_STRING = "x-kubernetes-int-or-string"
RULES = "x-kubernetes-validations"


def slim(schema: Mapping[str, Any]) -> Structural:
    """A schema without descriptions, with equal parts shared. Do not modify it."""
    result: Structural = _slim(schema, {})[0]
    return result


def _slim(schema: Any, interned: dict[bytes, Any]) -> tuple[Any, bytes]:
    """The small form of a schema, and its encoding, by which equal ones are found."""
    if not isinstance(schema, Mapping):
        return schema, msgspec.json.encode(schema)
    result: Structural = {}
    encoded_parts: list[bytes] = []
    for key in sorted(schema):
        value = schema[key]
        # Generators write `default: null` for "no default".
        if key in _TEXTS or value is None:
            continue
        if key in _MAPS and isinstance(value, Mapping):
            parts = {name: _slim(child, interned) for name, child in value.items()}
            value = {name: part[0] for name, part in parts.items()}
            text = b",".join(name.encode() + b"=" + part[1] for name, part in sorted(parts.items()))
        elif key in _LISTS and isinstance(value, list):
            items = [_slim(child, interned) for child in value]
            value = [item[0] for item in items]
            text = b",".join(item[1] for item in items)
        elif key in _SINGLE:
            value, text = _slim(value, interned)
        else:
            text = msgspec.json.encode(value, order="sorted")
        result[key] = value
        encoded_parts.append(key.encode() + b":" + text)
    # Numbered, so that the encoding of what is around it stays short.
    encoded = b"{%b}" % b";".join(encoded_parts)
    entry = interned.get(encoded)
    if entry is None:
        entry = interned[encoded] = (result, b"#%d" % len(interned))
    return entry[0], entry[1]
