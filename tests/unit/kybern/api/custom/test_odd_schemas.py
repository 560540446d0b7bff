"""Schemas whose parts are not what they must be: refused, wherever they stand."""

import copy

import pytest

from kybern.api.codec import pruning
from kybern.api.custom import crd, structural_validation
from kybern.api.custom.defaulting import complete_value
from kybern.api.resources import CUSTOM_RESOURCE_DEFINITIONS
from kybern.api.schema import load
from tests.unit.kybern.api.custom.crontabs import CRON

KEYS = ("properties", "items", "additionalProperties", "allOf", "not", "required", "type", "pattern", "maxLength",
        "x-kubernetes-validations", "x-kubernetes-list-map-keys", "nullable", "enum")  # fmt: skip


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("odd", ["x", 5, [], {}, [1], {"a": 1}, True, [[]]])
def test_malformed_schemas_are_handled(key, odd):
    document = copy.deepcopy(CRON)
    inner = {"type": "object", "properties": {"a": {"type": "array", "items": {"type": "object", key: odd}}}}
    document["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["more"] = {
        "type": "object",
        "additionalProperties": inner,
    }
    conformance = pruning.conform(load(CUSTOM_RESOURCE_DEFINITIONS), document)
    if not conformance.causes:
        # Of the right type: what is wrong with it is said, not stumbled over.
        crd.default(document)
        assert isinstance(crd.validate_schemas(document, None, 10_000_000), list)


@pytest.mark.parametrize(
    ("field", "valid"),
    [
        ({"type": "string", "x-kubernetes-int-or-string": True}, True),
        ({"type": "string", "anyOf": [{"type": "integer"}, {"type": "string"}]}, True),
        ({"type": "string", "default": None}, True),
        ({"type": "object", "oneOf": [{"properties": {"undeclared": {}}}]}, True),
        ({"type": "string", "x-kubernetes-map-type": "atomic"}, False),
        ({"type": "string", "allOf": [{"x-kubernetes-validations": [{"rule": "false"}]}]}, False),
        ({"type": "string", "x-kubernetes-validations": [{"rule": "true", "reason": "Other"}]}, False),
    ],
)
def test_schemas_are_judged_as_kube_apiserver_judges_them(field, valid):
    root = {"type": "object", "properties": {"f": field}}
    assert (structural_validation.check(root, "schema") == []) == valid
    assert complete_value(root, {}) == {}
