"""What the OpenAPI documents publish of a custom resource's schema."""

from __future__ import annotations

import struct
from typing import Any

import pytest

from kybern.api.kind import Resource
from kybern.api.openapi import v2, v3

NAME = "example.shop.v1.Cart"
OPEN = {"x-kubernetes-preserve-unknown-fields": True}
EMBEDDED = {"type": "object", "x-kubernetes-embedded-resource": True}


def cart(schema: dict[str, Any]) -> Resource:
    return Resource("shop.example", "v1", "Cart", "carts", published=lambda: schema)


def with_spec(spec: dict[str, Any]) -> Resource:
    return cart({"type": "object", "properties": {"spec": spec}})


def spec_in_v2(spec: dict[str, Any]) -> Any:
    return v2.document([with_spec(spec)])["definitions"][NAME]["properties"]["spec"]


@pytest.mark.parametrize(
    "spec",
    [
        {"type": "string", "pattern": "^a$", "enum": ["a"], "minLength": 1, "maxLength": 2, "title": "t"},
        {"type": "number", "minimum": -1.5, "maximum": 2, "exclusiveMaximum": True, "multipleOf": 0.5},
        {"type": "array", "items": {"type": "string"}, "minItems": 1, "maxItems": 3},
        {"type": "object", "additionalProperties": True, "maxProperties": 3},
        {"type": "string", **OPEN},
    ],
)
def test_v2_keeps_validation_keywords(spec: dict[str, Any]) -> None:
    assert spec_in_v2(spec) == spec
    assert v2.to_protobuf(v2.document([with_spec(spec)]))


def test_v2_protobuf_has_validation_keywords() -> None:
    encoded = v2.to_protobuf(v2.document([with_spec({"type": "number", "minimum": 1.5, "enum": [2], "minItems": 3})]))
    assert b"\x49" + struct.pack("<d", 1.5) + b"\x78\x03\xa2\x01\x03\x12\x012" in encoded


def test_v2_leaves_open_what_preserves_unknown_fields() -> None:
    closed = {"type": "object", "properties": {"a": {"type": "string"}}, "description": "d"}
    assert spec_in_v2(closed | OPEN) == {"description": "d", **OPEN}
    assert spec_in_v2(EMBEDDED | OPEN).keys() == {*OPEN, "x-kubernetes-embedded-resource"}
    assert v2.document([cart(closed | OPEN)])["definitions"][NAME].keys() == {"type", "x-kubernetes-group-version-kind"}


def test_objects_have_the_standard_fields() -> None:
    spec = EMBEDDED | {"properties": {"a": {"type": "string"}}}
    root = v3.describe((with_spec(spec),))["components"]["schemas"][NAME]["properties"]
    assert root["apiVersion"]["description"].startswith("APIVersion defines")
    assert root["metadata"]["description"].startswith("Standard object's metadata")
    for embedded in (root["spec"], spec_in_v2(spec)):
        assert embedded["properties"].keys() == {"a", "apiVersion", "kind", "metadata"}
        assert embedded["required"] == ["kind", "apiVersion"]
