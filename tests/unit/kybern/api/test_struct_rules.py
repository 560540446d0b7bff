"""Rules by struct, and manifests that Kubernetes takes although its own schema would refuse them."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from kybern.api import resources
from kybern.api.codec import pruning
from kybern.api.defaults import apply_defaults
from kybern.api.metadata import copy_json
from kybern.api.schema import load, load_definition
from kybern.api.validation import struct_rules, validate
from tests.compare.control.generators.api import SAMPLES
from tests.integration.apiserver.valid import STORED, made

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
        assert set(fields) <= load_definition(name).properties.keys(), name
    assert all(load_definition(name).properties for name in struct_rules.WHOLE)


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
        ({"runtimeClassName": ""}, {}, "runtimeClassName"),
        ({"terminationGracePeriodSeconds": -1}, {"lifecycle": {"preStop": {"exec": {"command": ["a"]}}}}, ""),
        ({"os": {"name": "linux"}}, {"securityContext": {"windowsOptions": {}}}, "windowsOptions"),
        ({}, {"resources": {"requests": {"cpu": "1", "hugepages-2Mi": "2Mi"}}}, "limits[hugepages-2Mi]"),
        ({}, {"volumeDevices": [{"name": "v", "devicePath": "/dev/v"}]}, "name"),
        ({}, {"volumeMounts": [{"name": "v", "mountPath": "/v", "recursiveReadOnly": "Enabled"}]}, "recursiveReadOnly"),
        ({}, {"restartPolicy": "Never", "restartPolicyRules": [{"action": "Restart"}]}, "exitCodes"),
        # What charts render when a value is left empty.
        ({"imagePullSecrets": [{"name": None}]}, {}, ""),
        ({}, {"readinessProbe": {"httpGet": {"port": 80, "httpHeaders": [{"name": "Host", "value": None}]}}}, ""),
    ],
)
def test_pod_rules_apply_to_templates(spec: dict[str, Any], container: dict[str, Any], field: str) -> None:
    messages = complaints("Deployment", deployment(spec, container))
    assert [path.rpartition(".")[2] for path in messages] == ([field] if field else [])


@pytest.mark.parametrize(
    ("kind", "spec", "fields"),
    [
        ("Node", {"podCIDR": "none"}, ["spec.podCIDR"]),
        ("ResourceQuota", {"hard": {"request.cpu": "1", "count/jobs.batch": "1"}}, ["spec.hard[request.cpu]"]),
        ("ResourceSlice", {"allNodes": True}, ["spec"]),
        ("ResourceSlice", {"devices": [{"name": "a", "attributes": {"b": {}}}]}, ["spec.devices[0].attributes[b]"]),
        ("DeviceClass", {"selectors": [{"cel": {"expression": "device.driver == 'a'"}}]}, []),
        ("DeviceClass", {"selectors": [{"cel": {"expression": "driver"}}]}, ["spec.selectors[0].cel.expression"]),
        ("Job", {"selector": {"matchLabels": {"a": "b"}}}, ["spec.template.metadata.labels"]),
        ("Service", {"healthCheckNodePort": 30000}, ["spec.healthCheckNodePort"]),
        ("PersistentVolume", {"hostPath": {"path": "/a", "type": "Folder"}}, ["spec.hostPath.type"]),
        ("PersistentVolumeClaim", {"dataSource": {"kind": "VolumeSnapshot", "name": "a"}}, ["spec.dataSource.kind"]),
        ("PersistentVolumeClaim", {"dataSource": {}}, []),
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


def test_ratcheting_checks_only_changes() -> None:
    old = deployment({}, mounted("Shared"))
    assert complaints("Deployment", old)
    new = copy_json(old)
    new["spec"]["template"]["spec"]["containers"][0]["image"] = "other"
    assert complaints("Deployment", new, old) == []
    old = made(KINDS["VolumeAttributesClass"], "a")
    assert complaints("VolumeAttributesClass", {**old, "driverName": "other.example"}, old) == ["driverName"]


def test_ratcheted_error_may_move_but_not_multiply() -> None:
    old = deployment({"hostPID": True, "shareProcessNamespace": True}, mounted("Shared"))
    assert len(complaints("Deployment", old)) == 2
    new = copy_json(old)
    containers = new["spec"]["template"]["spec"]["containers"]
    containers.insert(0, {"name": "first", "image": "i"})
    assert complaints("Deployment", new, old) == []
    containers[0].update(mounted("Shared"))
    assert len(complaints("Deployment", new, old)) == 1


@pytest.mark.parametrize("sample", list(yaml.safe_load_all(SAMPLES)), ids=lambda it: it["kind"])
def test_the_samples_that_kubernetes_accepts(sample: dict[str, Any]) -> None:
    assert complaints(sample["kind"], {**sample, "metadata": {"name": "a"}}) == []


def test_the_default_request_follows_the_limit_before_the_minimum() -> None:
    item = {"type": "Container", "min": {"cpu": "1", "memory": "1Gi"}, "max": {"cpu": "2"}}
    apply_defaults(KINDS["LimitRange"], {"spec": {"limits": [item]}})
    assert item["defaultRequest"] == {"cpu": "2", "memory": "1Gi"}


@pytest.mark.parametrize(("mode", "valid"), [(0, True), (0o1777, True), (0o2000, False), (-1, False)])
def test_the_mode_of_an_empty_dir_has_no_set_id_bits(mode: int, valid: bool) -> None:
    document = made(resources.PODS, "p")
    document["spec"]["volumes"] = [{"name": "v", "emptyDir": {"mode": mode}}]
    assert complaints("Pod", document) == ([] if valid else ["spec.volumes[0].emptyDir.mode"])
