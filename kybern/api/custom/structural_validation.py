"""Checks a schema against Kubernetes' rules for structural schemas."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api.custom.defaulting import complete_value
from kybern.api.custom.structural import EMBEDDED, INT_OR_STRING, PRESERVES, RULES
from kybern.api.custom.validation import validate_value
from kybern.api.field_errors import Causes, forbidden, invalid, not_supported, required
from kybern.api.syntax import regex
from kybern.api.validation.checks import among

Schema = Mapping[str, Any]

_UNSUPPORTED = ("id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref", "$schema")
_TYPES = frozenset({"array", "boolean", "integer", "number", "object", "string"})
_MAP_TYPE = "x-kubernetes-map-type"
_REASONS = among("FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired")
# The only place where branches may state types, with or without x-kubernetes-int-or-string.
_INTEGER_OR_STRING = [{"type": "integer"}, {"type": "string"}]
_PARTS = ("allOf", "anyOf", "oneOf")
# Keywords that are not allowed inside allOf, anyOf, oneOf and not.
_NOT_IN_PARTS = (
    "type", "description", "title", "default", "nullable", PRESERVES, EMBEDDED, INT_OR_STRING,
    "x-kubernetes-list-type", "x-kubernetes-list-map-keys", _MAP_TYPE, RULES,
)  # fmt: skip
_SCALARS = frozenset({"boolean", "integer", "number", "string"})
_MAX_DEPTH = 64


def check(schema: Schema, path: str) -> Causes:
    """Validate the schema of one version, located at `path` in the definition."""
    out: Causes = []
    if not schema.get("type") and not schema.get(PRESERVES):
        out.append(required(f"{path}.type", "must not be empty at the root"))
    elif (schema.get("type") or "object") != "object":
        out.append(invalid(f"{path}.type", schema["type"], "must be object at the root"))
    if schema.get("default") is not None:
        out.append(forbidden(f"{path}.default", "must not be set at the root"))
    if schema.get("nullable"):
        out.append(forbidden(f"{path}.nullable", "nullable cannot be true at the root"))
    metadata = (schema.get("properties") or {}).get("metadata")
    if metadata is not None:
        _metadata(metadata, f"{path}.properties[metadata]", out)
    _node(schema, path, 0, out)
    return out


def _metadata(schema: Schema, path: str, out: Causes) -> None:
    properties = set(schema.get("properties") or {})
    if properties - {"name", "generateName"}:
        text = "must not specify anything other than name and generateName, but metadata is implicitly specified"
        out.append(forbidden(path, text))


def _node(schema: Schema, path: str, depth: int, out: Causes) -> None:
    if depth > _MAX_DEPTH:
        out.append(forbidden(path, f"schemas may be nested at most {_MAX_DEPTH} levels deep"))
        return
    _keywords(schema, path, out)
    _extensions(schema, path, out)
    _list(schema, path, out)
    _branches(schema, schema, path, out, root=not depth)
    for name, child in (schema.get("properties") or {}).items():
        _typed(child, f"{path}.properties[{name}]", "specified object fields", depth, out)
    for key, subject in (("items", "specified array items"), ("additionalProperties", "specified object fields")):
        if isinstance(schema.get(key), Mapping):
            _typed(schema[key], f"{path}.{key}", subject, depth, out)
    if schema.get("default") is not None and depth:
        _default(schema, path, out)


def _typed(schema: Schema, path: str, subject: str, depth: int, out: Causes) -> None:
    if not (schema.get("type") or schema.get(INT_OR_STRING) or schema.get(PRESERVES)):
        out.append(required(f"{path}.type", f"must not be empty for {subject}"))
    _node(schema, path, depth + 1, out)


def _keywords(schema: Schema, path: str, out: Causes) -> None:
    kind = schema.get("type")
    if kind and kind not in _TYPES:
        out.append(not_supported(f"{path}.type", kind, _TYPES))
    out += [forbidden(f"{path}.{key}", f"{key} is not supported") for key in _UNSUPPORTED if schema.get(key)]
    if schema.get("uniqueItems"):
        text = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic"
        out.append(forbidden(f"{path}.uniqueItems", text))
    others = schema.get("additionalProperties")
    if schema.get("properties") and others is not None and others is not True:
        out.append(
            forbidden(f"{path}.additionalProperties", "additionalProperties and properties are mutual exclusive")
        )
    if kind == "array" and not isinstance(schema.get("items"), Mapping):
        out.append(required(f"{path}.items", "must be specified"))
    pattern = schema.get("pattern")
    if pattern:
        try:
            regex.compiled(pattern)
        except ValueError as error:
            text = f"must be a valid regular expression, but isn't: {error}"
            out.append(invalid(f"{path}.pattern", pattern, text))


def _extensions(schema: Schema, path: str, out: Causes) -> None:
    kind = schema.get("type")
    if schema.get(PRESERVES) is False:
        out.append(invalid(f"{path}.{PRESERVES}", False, "must be true or undefined"))
    if schema.get(INT_OR_STRING) and schema.get(PRESERVES):
        out.append(invalid(f"{path}.{PRESERVES}", True, f"must be false if {INT_OR_STRING} is true"))
    if _MAP_TYPE in schema:
        among("atomic", "granular")(schema[_MAP_TYPE], f"{path}.{_MAP_TYPE}", out)
        if kind != "object":
            out.append(invalid(f"{path}.type", kind or "", f"must be object if {_MAP_TYPE} is specified"))
    for index, rule in enumerate(schema.get(RULES) or ()):
        if "reason" in rule:
            _REASONS(rule["reason"], f"{path}.{RULES}[{index}].reason", out)
    if schema.get(EMBEDDED):
        if kind != "object":
            out.append(invalid(f"{path}.type", kind or "", f"must be object if {EMBEDDED} is true"))
        if not schema.get(PRESERVES) and not schema.get("properties"):
            text = f"must be specified if {PRESERVES} is undefined or false, and {EMBEDDED} is true"
            out.append(required(f"{path}.properties", text))
    if schema.get(RULES) and schema.get(PRESERVES) and not kind:
        out.append(forbidden(f"{path}.{RULES}", "must not be used where the type is unknown"))


# --- lists


def _list(schema: Schema, path: str, out: Causes) -> None:
    form, keys = schema.get("x-kubernetes-list-type"), schema.get("x-kubernetes-list-map-keys") or ()
    if form is None and not keys:
        return
    where = f"{path}.x-kubernetes-list-type"
    if form is not None and form not in ("atomic", "set", "map"):
        out.append(not_supported(where, form, ("atomic", "set", "map")))
    if schema.get("type") != "array":
        out.append(
            invalid(f"{path}.type", schema.get("type") or "", "must be array if x-kubernetes-list-type is specified")
        )
        return
    if keys and form != "map":
        out.append(
            forbidden(f"{path}.x-kubernetes-list-map-keys", "must be empty unless x-kubernetes-list-type is map")
        )
    if form == "map":
        _keyed(schema, keys, path, out)


def _keyed(schema: Schema, keys: list[str] | tuple[()], path: str, out: Causes) -> None:
    if not keys:
        out.append(required(f"{path}.x-kubernetes-list-map-keys", "must not be empty if x-kubernetes-list-type is map"))
    items = schema.get("items") or {}
    properties, needed = items.get("properties") or {}, items.get("required") or ()
    for index, key in enumerate(keys):
        where = f"{path}.x-kubernetes-list-map-keys[{index}]"
        if key not in properties:
            out.append(invalid(where, key, "entries must all be names of item properties"))
        elif properties[key].get("type") not in _SCALARS and not properties[key].get(INT_OR_STRING):
            out.append(invalid(where, key, "entries must all be names of scalar item properties"))
        elif key not in needed and properties[key].get("default") is None:
            text = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property"
            out.append(required(f"{path}.items.properties[{key}].default", text))


# --- combinations


def _branches(around: Schema, schema: Schema, path: str, out: Causes, *, root: bool) -> None:
    for key in _PARTS:
        if key != "anyOf" or schema.get(key) != _INTEGER_OR_STRING:
            for index, part in enumerate(schema.get(key) or ()):
                _part(around, part, f"{path}.{key}[{index}]", out, root=root)
    if schema.get("not") is not None:
        _part(around, schema["not"], f"{path}.not", out, root=root)


def _part(around: Schema, part: Schema, path: str, out: Causes, *, root: bool) -> None:
    """A branch of allOf, anyOf, oneOf or not may constrain values, but may not add structure."""
    for key in _NOT_IN_PARTS:
        if part.get(key) and not (key == "type" and around.get(INT_OR_STRING)):
            out.append(forbidden(f"{path}.{key}", "must be empty to be structural"))
    properties = around.get("properties") or {}
    for name, child in (part.get("properties") or {}).items():
        # Kubernetes only insists on declared fields in the branches of the root.
        if name in properties or not root:
            _part(properties.get(name, {}), child, f"{path}.properties[{name}]", out, root=root)
        elif not isinstance(around.get("additionalProperties"), Mapping) and not around.get(PRESERVES):
            where = path.partition(".allOf")[0].partition(".anyOf")[0].partition(".oneOf")[0].partition(".not")[0]
            out.append(required(f"{where}.properties[{name}]", f"because it is defined in {path}.properties[{name}]"))
    if isinstance(part.get("items"), Mapping) and isinstance(around.get("items"), Mapping):
        _part(around["items"], part["items"], f"{path}.items", out, root=root)
    _branches(around, part, path, out, root=root)


def _default(schema: Schema, path: str, out: Causes) -> None:
    value = complete_value(dict(schema), schema["default"])
    out += validate_value(dict(schema), value, f"{path}.default")
