"""CustomResourceDefinitions: what is filled in, and what is refused."""

import copy
from typing import Any

import pytest

from kybern.api.custom import crd
from tests.unit.kybern.api.custom.crontabs import CRON


def complaints(change=lambda d: None):
    document = copy.deepcopy(CRON)
    crd.default(document)
    change(document)
    out: list[Any] = []
    crd.validate(document, out)
    out += crd.validate_schemas(document, None, 1_000_000)
    return [str(c) for c in out]


def test_valid_crd():
    document = copy.deepcopy(CRON)
    crd.default(document)
    assert document["spec"]["names"]["singular"] == "crontab"
    assert document["spec"]["names"]["listKind"] == "CronTabList"
    assert document["spec"]["conversion"] == {"strategy": "None"}
    assert crd.initial_status(document)["storedVersions"] == ["v1"]
    assert complaints() == []


def at(path, value):
    """A change that sets the value under a path of a definition; numbers are places in lists."""
    *way, last = path.split("/")

    def change(document):
        for key in way:
            document = document[int(key) if key.isdigit() else key]
        document[last] = value

    return change


SCHEMA = "spec/versions/0/schema/openAPIV3Schema"
PATH = "spec.versions[0].schema.openAPIV3Schema"


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (at("metadata/name", "x"), 'metadata.name: Invalid value: "x": must be spec.names.plural+"."+spec.group'),
        (at("spec/scope", "Galaxy"), 'spec.scope: Unsupported value: "Galaxy": supported values: "Cluster", "Namespaced"'),
        (at("spec/names/listKind", "CronTab"), "kind and listKind may not be the same"),
        (at("spec/versions/0/storage", False), "must have exactly one version marked as storage version"),
        (at("spec/versions/0/schema", {}), f"{PATH}: Required value: schemas are required"),
        (at("spec/versions/0/subresources/scale/specReplicasPath", ".metadata.x"), "should be a json path under .spec"),
        (at("spec/versions/0/selectableFields", [{"jsonPath": ".spec.nope"}]), "does not refer to a valid field"),
        (at("spec/versions/0/additionalPrinterColumns", [{"type": "string", "jsonPath": "x["}]), "is an invalid json path"),
        (at("spec/conversion", {"strategy": "Webhook"}), "required when strategy is set to Webhook"),
        (at(f"{SCHEMA}/type", "array"), f'{PATH}.type: Invalid value: "array": must be object at the root'),
        (at(f"{SCHEMA}/properties/spec", {"properties": {}}),
         f"{PATH}.properties[spec].type: Required value: must not be empty for specified object fields"),
        (at(f"{SCHEMA}/properties/spec", {"type": "array"}), f"{PATH}.properties[spec].items: Required value: must be specified"),
        (at(f"{SCHEMA}/properties/spec", {"type": "string", "pattern": "("}), "must be a valid regular expression, but isn't"),
        (at(f"{SCHEMA}/properties/spec", {"type": "object", "anyOf": [{"type": "object"}]}),
         f"{PATH}.properties[spec].anyOf[0].type: Forbidden: must be empty to be structural"),
        (at(f"{SCHEMA}/anyOf", [{"properties": {"a": {}}}]), "because it is defined in"),
        (at(f"{SCHEMA}/properties/spec", {"type": "integer", "default": "x"}), "must be of type integer"),
        (at(f"{SCHEMA}/properties/spec", {"type": "array", "items": {"type": "object", "properties": {"a": {"type": "string"}}},
                                          "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["a"]}),
         "so it must have a default or be a required property"),
        (at(f"{SCHEMA}/properties/metadata", {"type": "object", "properties": {"labels": {"type": "object"}}}),
         "must not specify anything other than name and generateName"),
    ],
)  # fmt: skip
def test_invalid_crd(change, message):
    messages = complaints(change)
    assert any(message in complaint for complaint in messages), messages


def test_groups_of_kubernetes_need_an_approval():
    def change(document):
        document["spec"]["group"] = "cron.k8s.io"
        document["metadata"]["name"] = "crontabs.cron.k8s.io"

    assert complaints(change)[0].startswith("metadata.annotations[api-approved.kubernetes.io]: Required value")


def test_immutable_fields_of_established_crd():
    established = copy.deepcopy(CRON)
    established["status"] = {"conditions": [{"type": "Established", "status": "True"}], "storedVersions": ["v1"]}
    changed = copy.deepcopy(established)
    changed["spec"]["scope"] = "Cluster"
    out: list[Any] = []
    crd.validate_change(changed, established, out)
    assert [str(c) for c in out] == ['spec.scope: Invalid value: "Cluster": field is immutable']


def test_stored_versions():
    old = {**copy.deepcopy(CRON), "status": {"storedVersions": ["v1beta1"]}}
    new = copy.deepcopy(old)
    crd.carry_over(new, old)
    assert new["status"]["storedVersions"] == ["v1beta1", "v1"]
