"""The OpenAPI v2 document, as JSON and as Protobuf, for clients that know no other.

They look for the schemas of kinds, and for the options that PATCH takes, so those are all that it holds. It is derived
from the documents of version 3.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from kybern.api.kind import Resource
from kybern.api.openapi import v3
from kybern.api.schema import definitions

Json = dict[str, Any]

MEDIA_TYPE = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
_OPEN = "x-kubernetes-preserve-unknown-fields"
_KIND = "x-kubernetes-group-version-kind"
# Keywords with their field numbers in gnostic's message Schema, by how they are encoded.
_TEXTS = {"$ref": 1, "format": 2, "title": 3, "description": 4, "pattern": 13}
_DOUBLES = {"multipleOf": 6, "maximum": 7, "minimum": 9}
_INTEGERS = {
    "exclusiveMaximum": 8, "exclusiveMinimum": 10, "maxLength": 11, "minLength": 12, "maxItems": 14, "minItems": 15,
    "uniqueItems": 16, "maxProperties": 17, "minProperties": 18,
}  # fmt: skip
# What both versions write alike. Kubernetes leaves defaults out of version 2.
_COPIED = (*(key for key in _TEXTS if key != "$ref"), *_DOUBLES, *_INTEGERS, "enum")


def document(resources: Iterable[Resource]) -> Json:
    """The document that describes some resources."""
    paths: Json = {}
    schemas: Json = {}
    for resource in resources:
        described = v3.describe((resource,), excluded=schemas)
        schemas |= {name: _definition(schema) for name, schema in described["components"]["schemas"].items()}
        paths |= {
            path: {"patch": _patch(definition["patch"])}
            for path, definition in described["paths"].items()
            if "patch" in definition
        }
    info = {"title": "Kubernetes", "version": f"v{definitions.VERSION}"}
    return {"swagger": "2.0", "info": info, "paths": paths, "definitions": schemas}


def _extensions(source: Mapping[str, Any]) -> Json:
    return {key: value for key, value in source.items() if key.startswith("x-")}


def _patch(operation: Json) -> Json:
    return {
        "consumes": list(operation["requestBody"]["content"]),
        "parameters": [{"name": p["name"], "in": p["in"], **p["schema"]} for p in operation["parameters"]],
        "responses": {"200": {"description": "OK"}},
        **_extensions(operation),
    }


def _definition(source: Json) -> Json:
    if source.get(_OPEN) and _KIND in source:
        # With any property named, kubectl would refuse all others.
        return {"type": "object", _KIND: source[_KIND]}
    return _schema(source)


def _schema(source: Json) -> Json:
    """What version 2 cannot express is left open, so that no client refuses what the server would take."""
    result = {key: source[key] for key in _COPIED if key in source} | _extensions(source)
    reference = source.get("$ref") or (source.get("allOf") or [{}])[0].get("$ref")
    if reference:
        return {"$ref": f"#/definitions/{reference.rpartition('/')[2]}", **result}
    kind = source.get("type")
    if kind is None and {"type": "string"} in (source.get("oneOf") or ()):
        return {**result, "type": "string"}
    if kind is None or source.get("nullable") or (source.get(_OPEN) and kind in ("object", "array")):
        return result
    result["type"] = kind
    properties = source.get("properties") or {}
    if properties:
        result["properties"] = {name: _schema(child) for name, child in properties.items()}
    required = [n for n in source.get("required") or () if not properties.get(n, {}).keys() & {"nullable", "default"}]
    if required:
        result["required"] = required
    for key in ("items", "additionalProperties"):
        if key in source:
            result[key] = _schema(source[key]) if isinstance(source[key], dict) else source[key]
    return result


# --- Protobuf: the message openapi.v2.Document of gnostic.


def to_protobuf(swagger: Json) -> bytes:
    """A document as Go clients ask for it."""
    paths = (
        _named(2, path, _field(8, _operation_message(path_item["patch"])))
        for path, path_item in swagger["paths"].items()
    )
    info = _field(2, _field(1, swagger["info"]["title"]), _field(2, swagger["info"]["version"]))
    return _field(1, swagger["swagger"]) + info + _field(8, *paths) + _schemas_field(9, swagger["definitions"])


def _operation_message(operation: Json) -> bytes:
    parts = [_field(7, media_type) for media_type in operation["consumes"]]
    for parameter in operation["parameters"]:
        query = _field(3, _field(2, parameter["in"]), _field(4, parameter["name"]), _field(6, parameter["type"]))
        # ParametersItem, Parameter, NonBodyParameter.
        parts.append(_field(8, _field(1, _field(2, query))))
    return b"".join(parts) + _extension_fields(13, operation)


def _schema_message(schema: Json) -> bytes:
    parts = [_field(n, schema[key]) for key, n in _TEXTS.items() if key in schema]
    parts += [_varint(n << 3 | 1) + struct.pack("<d", schema[key]) for key, n in _DOUBLES.items() if key in schema]
    parts += [_varint(n << 3) + _varint(int(schema[key]) % 2**64) for key, n in _INTEGERS.items() if key in schema]
    parts += [_field(20, _field(2, msgspec.json.encode(value))) for value in schema.get("enum") or ()]
    parts += [_field(19, name) for name in schema.get("required", ())]
    if "type" in schema:
        parts.append(_field(22, _field(1, schema["type"])))
    for number, key in ((21, "additionalProperties"), (23, "items")):
        if isinstance(schema.get(key), dict):
            parts.append(_field(number, _field(1, _schema_message(schema[key]))))
    if "properties" in schema:
        parts.append(_schemas_field(25, schema["properties"]))
    return b"".join(parts) + _extension_fields(31, schema)


def _schemas_field(number: int, schemas: Json) -> bytes:
    return _field(number, *(_named(1, name, _schema_message(schema)) for name, schema in schemas.items()))


def _extension_fields(number: int, source: Json) -> bytes:
    # Values travel as YAML, which JSON is.
    return b"".join(_named(number, k, _field(2, msgspec.json.encode(v))) for k, v in _extensions(source).items())


def _named(number: int, name: str, message: bytes) -> bytes:
    return _field(number, _field(1, name), _field(2, message))


def _field(number: int, *parts: bytes | str) -> bytes:
    data = b"".join(part.encode() if isinstance(part, str) else part for part in parts)
    return _varint(number << 3 | 2) + _varint(len(data)) + data


def _varint(value: int) -> bytes:
    return bytes((value,)) if value < 0x80 else bytes((value & 0x7F | 0x80,)) + _varint(value >> 7)
