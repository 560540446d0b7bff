"""The OpenAPI v2 document, as JSON and as Protobuf, for clients that know no other.

They look for the schemas of kinds, and for the options that PATCH takes, so those are all that it holds. It is derived
from the documents of version 3.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from kybern.api import openapi
from kybern.api.kinds.kind import Resource
from kybern.api.schema import definitions

Json = dict[str, Any]

MEDIA_TYPE = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf"
_OPEN = "x-kubernetes-preserve-unknown-fields"


def document(resources: Iterable[Resource]) -> Json:
    """The document that describes some resources."""
    paths: Json = {}
    schemas: Json = {}
    for resource in resources:
        described = openapi.describe((resource,), known=schemas)
        schemas |= {name: _schema(it) for name, it in described["components"]["schemas"].items()}
        paths |= {path: {"patch": _patch(it["patch"])} for path, it in described["paths"].items() if "patch" in it}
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


def _schema(source: Json) -> Json:
    """What version 2 cannot express is left open, so that no client refuses what the server would take."""
    result = {key: source[key] for key in ("description", "format") if key in source} | _extensions(source)
    reference = source.get("$ref") or (source.get("allOf") or [{}])[0].get("$ref")
    if reference:
        return {"$ref": f"#/definitions/{reference.rpartition('/')[2]}", **result}
    kind = source.get("type")
    if kind is None and {"type": "string"} in (source.get("oneOf") or ()):
        return {**result, "type": "string"}
    if kind is None or source.get("nullable"):
        return result
    if source.get(_OPEN) or source.get("x-kubernetes-embedded-resource"):
        return {**result, "type": kind} if kind == "object" else result
    result["type"] = kind
    properties = source.get("properties") or {}
    if properties:
        result["properties"] = {name: _schema(child) for name, child in properties.items()}
    required = [n for n in source.get("required") or () if not properties.get(n, {}).keys() & {"nullable", "default"}]
    if required:
        result["required"] = required
    for key in ("items", "additionalProperties"):
        if isinstance(source.get(key), dict):
            result[key] = _schema(source[key])
    return result


# --- Protobuf: the message openapi.v2.Document of gnostic. All that is written is text or messages.


def to_protobuf(whole: Json) -> bytes:
    """A document as Go clients ask for it."""
    paths = (_named(2, path, _field(8, _operation_message(it["patch"]))) for path, it in whole["paths"].items())
    info = _field(2, _field(1, whole["info"]["title"]), _field(2, whole["info"]["version"]))
    return _field(1, whole["swagger"]) + info + _field(8, *paths) + _schemas_field(9, whole["definitions"])


def _operation_message(operation: Json) -> bytes:
    parts = [_field(7, media_type) for media_type in operation["consumes"]]
    for it in operation["parameters"]:
        query = _field(3, _field(2, it["in"]), _field(4, it["name"]), _field(6, it["type"]))
        # ParametersItem, Parameter, NonBodyParameter.
        parts.append(_field(8, _field(1, _field(2, query))))
    return b"".join(parts) + _extension_fields(13, operation)


def _schema_message(schema: Json) -> bytes:
    parts = [_field(n, schema[key]) for n, key in ((1, "$ref"), (2, "format"), (4, "description")) if key in schema]
    parts += [_field(19, name) for name in schema.get("required", ())]
    if "type" in schema:
        parts.append(_field(22, _field(1, schema["type"])))
    for number, key in ((21, "additionalProperties"), (23, "items")):
        if key in schema:
            parts.append(_field(number, _field(1, _schema_message(schema[key]))))
    if "properties" in schema:
        parts.append(_schemas_field(25, schema["properties"]))
    return b"".join(parts) + _extension_fields(31, schema)


def _schemas_field(number: int, schemas: Json) -> bytes:
    return _field(number, *(_named(1, name, _schema_message(it)) for name, it in schemas.items()))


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
