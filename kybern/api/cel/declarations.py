"""The static types and maximum sizes of values.

A `Declared` is made from the schema of a custom resource. Sizes come from `maxItems`, `maxProperties`, `maxLength`,
`enum` and formats, or from what a request can hold at all.
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, time
from functools import cached_property
from typing import Any

from kybern.api.cel.interpreter import KEYWORDS, unescaped
from kybern.api.syntax import formats

# As many bytes as a request has at most.
MAX_REQUEST_BYTES = 3 * 1024 * 1024

_SCALARS = {"string": "string", "integer": "int", "number": "double", "boolean": "bool"}
_TEXT_KINDS = {"date": "timestamp", "date-time": "timestamp", "duration": "duration", "byte": "bytes"}
# Characters that the longest value takes.
_LENGTHS = {"date": 10, "date-time": 35, "duration": 32}
_MIN_BYTES = {"string": 2, "int": 1, "double": 1, "bool": 4, "list": 2, "map": 2, "object": 2}


class Declared:
    """The type and size of a value, according to its schema."""

    def __init__(self, schema: Mapping[str, Any], *, root: bool = False) -> None:
        self.schema = schema
        # Whether it is a whole object, whose apiVersion, kind and metadata are known.
        self.root = root or bool(schema.get("x-kubernetes-embedded-resource"))

    @cached_property
    def kind(self) -> str:
        """int, double, bool, string, bytes, timestamp, duration, list, map, object, or dyn; empty when unknown."""
        schema = self.schema
        if schema.get("x-kubernetes-int-or-string"):
            return "dyn"
        schema_type = schema.get("type", "")
        if schema_type == "array":
            return "list"
        if schema_type == "object" or self.root:
            return "map" if isinstance(schema.get("additionalProperties"), Mapping) else "object"
        if schema_type == "string":
            return _TEXT_KINDS.get(schema.get("format", ""), "string")
        return _SCALARS.get(schema_type, "")

    @cached_property
    def fields(self) -> Mapping[str, Declared]:
        """The fields of an object that expressions may read, by their names in documents."""
        properties = {name: Declared(schema) for name, schema in (self.schema.get("properties") or {}).items()}
        if self.root:
            properties |= {name: Declared(schema) for name, schema in _ROOT.items()}
        return {name: child for name, child in properties.items() if child.kind}

    @cached_property
    def element(self) -> Declared | None:
        """The element type of a list or map."""
        inner = self.schema.get("items" if self.kind == "list" else "additionalProperties")
        return Declared(inner) if isinstance(inner, Mapping) else None

    @cached_property
    def max_size(self) -> int:
        """The maximum number of items or characters."""
        schema = self.schema
        if self.kind == "list":
            limit = schema.get("maxItems")
            return limit if limit is not None else (MAX_REQUEST_BYTES - 2) // ((self.element or _ANY).min_bytes + 1)
        if self.kind == "map":
            limit = schema.get("maxProperties")
            return limit if limit is not None else (MAX_REQUEST_BYTES - 2) // ((self.element or _ANY).min_bytes + 6)
        if self.kind in ("string", "bytes", "timestamp", "duration", "dyn"):
            return self._max_length()
        return 1

    def _max_length(self) -> int:
        schema = self.schema
        if schema.get("enum"):
            return max(len(str(value)) for value in schema["enum"])
        limit = schema.get("maxLength")
        if limit is not None:
            # A character has up to four bytes.
            return int(limit) * 4 if self.kind == "string" else int(limit)
        return _LENGTHS.get(schema.get("format", ""), MAX_REQUEST_BYTES - 2)

    @cached_property
    def min_bytes(self) -> int:
        """The minimum size of the value in JSON, in bytes."""
        if self.kind == "object":
            properties = self.schema.get("properties") or {}
            needed = (name for name in self.schema.get("required") or () if name in properties)
            return 2 + sum(
                len(name) + 4 + Declared(properties[name]).min_bytes
                for name in needed
                if "default" not in properties[name]
            )
        return _MIN_BYTES.get(self.kind, 1)

    @cached_property
    def plain(self) -> bool:
        """Whether JSON values can be used without conversion."""
        if self.kind in _CONVERSIONS:
            return False
        children = [*self.fields.values()] if self.kind == "object" else [self.element] if self.element else []
        return all(child.plain for child in children)

    def value(self, document: Any) -> Any:
        """Convert a JSON value to CEL, decoding timestamps, durations, bytes and doubles."""
        if document is None or self.plain:
            return document
        convert = _CONVERSIONS.get(self.kind)
        if convert is not None:
            try:
                return convert(document)
            except (ValueError, TypeError, AttributeError):
                # Schema validation reports the malformed value.
                return document
        if isinstance(document, list) and self.element:
            return [self.element.value(item) for item in document]
        if isinstance(document, dict):
            return self._object(document)
        return document

    def _object(self, document: dict[str, Any]) -> dict[str, Any]:
        if self.kind == "map" and self.element is not None:
            return {name: self.element.value(item) for name, item in document.items()}
        fields = self.fields
        return {name: fields[name].value(item) if name in fields else item for name, item in document.items()}


def _time(text: str) -> datetime:
    if len(text) == _LENGTHS["date"]:
        return datetime.combine(formats.parse_date(text), time(), UTC)
    return formats.parse_timestamp(text)


_CONVERSIONS: Mapping[str, Callable[[Any], Any]] = {
    "timestamp": _time,
    "duration": formats.duration,
    "bytes": base64.b64decode,
    "double": float,
}
_ROOT: Mapping[str, Any] = {
    "apiVersion": {"type": "string", "maxLength": 317},
    "kind": {"type": "string", "maxLength": 63},
    "metadata": {
        "type": "object",
        "properties": {
            "name": {"type": "string", "maxLength": 253},
            "generateName": {"type": "string", "maxLength": 253},
        },
    },
}
_ANY = Declared({})


def escaped(name: str) -> str | None:
    """The name under which expressions read a field; None when they cannot."""
    if name in KEYWORDS:
        return f"__{name}__"
    result = name.replace("__", "__underscores__")
    for text, escape in ((".", "__dot__"), ("-", "__dash__"), ("/", "__slash__")):
        result = result.replace(text, escape)
    return result if result.isidentifier() and result.isascii() and unescaped(result) == name else None
