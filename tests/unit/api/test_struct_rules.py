"""Rules by struct, and manifests that Kubernetes takes although its own schema would refuse them."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.api import pruning, resources
from kybern.api.defaults import apply_defaults
from kybern.api.metadata import copy_json
from kybern.api.schema import load, load_definition
from kybern.api.validation import struct_rules, validate
from tests.integration.apiserver.test_lifecycles import STORED, made

KINDS = {resource.kind: resource for resource in STORED}


def complaints(kind: str, document: dict[str, Any], old: dict[str, Any] | None = None) -> list[str]:
    resource = KINDS[kind]
    if resource.namespaced:
        document["metadata"]["namespace"] = "default"
    assert pruning.check(load(resource), document) == []
    apply_defaults(resource, document)
    return [cause.field for cause in validate(resource, document, old)]


def deployment(spec: dict[str, Any], container: dict[str, Any]) -> dict[str, Any]:
    document = made(resources.DEPLOYMENTS, "web")
    pod = document["spec"]["template"]["spec"]
    pod.update(spec, volumes=[{"name": "v"}])
    pod["containers"][0].update(container)
    return document


def mounted(propagation: str) -> dict[str, Any]:
    return {"volumeMounts": [{"name": "v", "mountPath": "/v", "mountPropagation": propagation}]}


def capable(name: str) -> dict[str, Any]:
    return {"securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"add": [name]}}}


def test_the_tables_name_structs_and_fields_that_exist() -> None:
    for name, fields in (*struct_rules.FIELDS.items(), *struct_rules.FIXED.items()):
        assert set(fields) <= load_definition(f"io.k8s.api.{name}").properties.keys(), name
    assert all(load_definition(f"io.k8s.api.{name}").properties for name in struct_rules.WHOLE)


@pytest.mark.parametrize(
    ("spec", "container", "field"),
    [
        ({"hostPID": True, "shareProcessNamespace": True}, {}, "shareProcessNamespace"),
        ({"securityContext": {"seccompProfile": {"type": "Default"}}}, {}, "type"),
        ({}, {"securityContext": {"seccompProfile": {"type": "Localhost"}}}, "localhostProfile"),
        ({}, {"lifecycle": {"preStop": {"sleep": {"seconds": 31}}}}, "sleep"),
        ({}, {"lifecycle": {"preStop": {"sleep": {"seconds": 30}}}}, ""),
        ({}, mounted("Shared"), "mountPropagation"),
        ({}, mounted("Bidirectional"), "mountPropagation"),
        ({}, {**mounted("Bidirectional"), "securityContext": {"privileged": True}}, ""),
        ({}, capable("CAP_SYS_ADMIN"), "securityContext"),
        ({}, capable("SYS_ADMIN"), ""),
        ({"dnsConfig": {"searches": ["_a.example.", "a\nb"]}}, {}, "searches[1]"),
        # What charts render when a value is left empty.
        ({"imagePullSecrets": [{"name": None}]}, {}, ""),
        ({}, {"readinessProbe": {"httpGet": {"port": 80, "httpHeaders": [{"name": "Host", "value": None}]}}}, ""),
    ],
)
def test_pods_wherever_they_occur(spec: dict[str, Any], container: dict[str, Any], field: str) -> None:
    found = complaints("Deployment", deployment(spec, container))
    assert [path.rpartition(".")[2] for path in found] == ([field] if field else [])


@pytest.mark.parametrize(
    ("kind", "spec", "fields"),
    [
        ("Node", {"podCIDR": "none"}, ["spec.podCIDR"]),
        ("ResourceQuota", {"hard": {"request.cpu": "1", "count/jobs.batch": "1"}}, ["spec.hard[request.cpu]"]),
        ("ResourceSlice", {"allNodes": True}, ["spec"]),
        ("CSINode", {"drivers": None}, []),
        ("LimitRange", {"limits": None}, []),
        (
            "StatefulSet",
            {"volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"]}}]},
            ["spec.volumeClaimTemplates[0].spec.resources[storage]"],
        ),
    ],
)
def test_other_kinds(kind: str, spec: dict[str, Any], fields: list[str]) -> None:
    document = made(KINDS[kind], "a")
    document.setdefault("spec", {}).update(spec)
    assert complaints(kind, document) == fields


def test_only_what_changes_is_checked() -> None:
    old = deployment({}, mounted("Shared"))
    assert complaints("Deployment", old)
    new = copy_json(old)
    new["spec"]["template"]["spec"]["containers"][0]["image"] = "other"
    assert complaints("Deployment", new, old) == []
    old = made(KINDS["VolumeAttributesClass"], "a")
    assert complaints("VolumeAttributesClass", {**old, "driverName": "other.example"}, old) == ["driverName"]
