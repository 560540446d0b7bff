"""Objects of custom kinds against their schema: pruned, completed, and refused in Kubernetes' words."""

import pytest

from kybern.api.codec import pruning
from kybern.api.custom import defaulting, schema, validation
from kybern.api.custom.structural import slim

SCHEMA = {
    "type": "object",
    "description": "left out",
    "properties": {
        "metadata": {"type": "object", "properties": {"name": {"type": "string", "maxLength": 5}}},
        "spec": {
            "type": "object",
            "required": ["cron"],
            "minProperties": 1,
            "properties": {
                "cron": {"type": "string", "pattern": r"^(\d+|\*)(/\d+)?$", "minLength": 1, "maxLength": 8},
                "replicas": {"type": "integer", "minimum": 1, "maximum": 10, "default": 1},
                "share": {"type": "number", "exclusiveMaximum": True, "maximum": 1, "multipleOf": 0.1},
                "mode": {"type": "string", "enum": ["On", "Off"], "nullable": True},
                "address": {"type": "string", "format": "ipv4"},
                "port": {"x-kubernetes-int-or-string": True, "anyOf": [{"type": "integer"}, {"type": "string"}]},
                "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set", "maxItems": 3},
                "hosts": {
                    "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                    "items": {
                        "type": "object", "required": ["name"],
                        "properties": {"name": {"type": "string"}, "weight": {"type": "integer", "default": 5}},
                    },
                },
                "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True},
                "secret": {"type": "object", "properties": {"a": {"type": "string"}, "b": {"type": "string"}},
                           "oneOf": [{"required": ["a"]}, {"required": ["b"]}], "not": {"required": ["c"]}},
                "template": {"type": "object", "x-kubernetes-embedded-resource": True,
                             "x-kubernetes-preserve-unknown-fields": True},
            },
        },
    },
}  # fmt: skip
STRUCTURAL = slim(SCHEMA)


def complaints(spec, **more):
    document = {"apiVersion": "x.org/v1", "kind": "Cron", "metadata": {"name": "a"}, "spec": spec, **more}
    return [str(c) for c in validation.validate(STRUCTURAL, document)]


def test_valid_custom_resource():
    spec = {
        "cron": "*/5", "replicas": 3, "share": 0.3, "mode": None, "address": "10.0.0.1", "port": "http",
        "tags": ["a", "b"], "hosts": [{"name": "a"}], "labels": {"a": "b"}, "free": {"any": [1]}, "secret": {"a": "x"},
        "template": {"apiVersion": "v1", "kind": "Pod", "spec": {}},
    }  # fmt: skip
    assert complaints(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ({"mode": "On"}, "spec.cron: Required value"),
        ({"cron": "soon"}, r"""spec.cron: Invalid value: "soon": spec.cron in body should match '^(\d+|\*)(/\d+)?$'"""),
        ({"cron": "1" * 9}, "spec.cron: Too long: may not be more than 8 bytes"),
        ({"cron": "1", "replicas": "3"},
         'spec.replicas: Invalid value: "string": spec.replicas in body must be of type integer: "string"'),
        ({"cron": "1", "replicas": 11},
         "spec.replicas: Invalid value: 11: spec.replicas in body should be less than or equal to 10"),
        ({"cron": "1", "replicas": 0},
         "spec.replicas: Invalid value: 0: spec.replicas in body should be greater than or equal to 1"),
        ({"cron": "1", "replicas": True},
         'spec.replicas: Invalid value: "boolean": spec.replicas in body must be of type integer: "boolean"'),
        ({"cron": "1", "share": 1}, "spec.share: Invalid value: 1: spec.share in body should be less than 1"),
        ({"cron": "1", "share": 0.25}, "spec.share: Invalid value: 0.25: spec.share in body should be a multiple of 0.1"),
        ({"cron": "1", "mode": "Maybe"}, 'spec.mode: Unsupported value: "Maybe": supported values: "Off", "On"'),
        ({"cron": "1", "address": "::1"},
         'spec.address: Invalid value: "::1": spec.address in body must be of type ipv4: "::1"'),
        ({"cron": "1", "port": True},
         'spec.port: Invalid value: "boolean": spec.port in body must be of type integer,string: "boolean"'),
        ({"cron": "1", "tags": ["a", "a"]}, 'spec.tags[1]: Duplicate value: "a"'),
        ({"cron": "1", "tags": list("abcd")}, "spec.tags: Too many: 4: must have at most 3 items"),
        ({"cron": "1", "hosts": [{"name": "a"}, {"name": "a"}]}, 'spec.hosts[1]: Duplicate value: {"name":"a"}'),
        ({"cron": "1", "labels": {"a": 1}},
         'spec.labels.a: Invalid value: "integer": spec.labels.a in body must be of type string: "integer"'),
        ({"cron": "1", "secret": {"a": "", "b": ""}},
         'spec.secret: Invalid value: "object": "spec.secret" must validate one and only one schema (oneOf). '
         "Found 2 valid alternatives"),
        ({"cron": "1", "secret": {"a": "", "c": ""}},
         'spec.secret: Invalid value: "object": "spec.secret" must not validate the schema (not)'),
    ],
)  # fmt: skip
def test_invalid_custom_resource(spec, message):
    assert complaints(spec) == [message]


def test_names_may_be_restricted():
    assert complaints({"cron": "1"}, metadata={"name": "abcdef"}) == [
        "metadata.name: Too long: may not be more than 5 bytes"
    ]


def test_pruning_and_defaulting():
    document = {
        "apiVersion": "x.org/v1", "kind": "Cron", "metadata": {"name": "a", "nope": 1}, "more": 1,
        "spec": {"cron": None, "mode": None, "replicas": None, "free": {"any": None}, "hosts": [{"name": "a", "x": 1}]},
    }  # fmt: skip
    conformance = pruning.conform(schema.schema_of(STRUCTURAL), document)
    assert sorted(conformance.unknown) == [
        'unknown field "metadata.nope"', 'unknown field "more"', 'unknown field "spec.hosts[0].x"',
    ]  # fmt: skip
    assert not conformance.causes
    defaulting.complete(STRUCTURAL, document)
    expected = {"mode": None, "replicas": 1, "free": {"any": None}, "hosts": [{"name": "a", "weight": 5}]}
    assert document["spec"] == expected
    defaulting.complete(STRUCTURAL, document)
    assert document["spec"] == expected


def test_equal_subschemas_are_shared():
    again = slim({"type": "object", "properties": {"a": SCHEMA, "b": {**SCHEMA, "description": "other words"}}})
    assert again["properties"]["a"] is again["properties"]["b"]
    assert "description" not in again["properties"]["a"]
