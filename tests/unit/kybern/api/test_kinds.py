"""Kinds that users apply: what they get by default, what is refused, and their other versions."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.codec.pruning import conform
from kybern.api.defaults import apply_defaults
from kybern.api.metadata import copy_json
from kybern.api.schema import load
from kybern.api.validation import validate
from tests.unit.kybern.api.objects import template

REGISTRY = resources.built_in()
LABELS = {"matchLabels": {"app": "web"}}
RULE = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}
WEBHOOK = {
    "name": "a.b.example", "rules": [RULE], "sideEffects": "None", "admissionReviewVersions": ["v1"],
    "clientConfig": {"service": {"namespace": "default", "name": "hook"}},
}  # fmt: skip


def autoscaler(target: dict[str, Any] | None = None, **spec: Any) -> dict[str, Any]:
    """An autoscaler by the use of processors."""
    resource = {"name": "cpu", "target": {"type": "Utilization", **(target or {"averageUtilization": 50})}}
    reference = {"kind": "Deployment", "name": "web"}
    metrics = [{"type": "Resource", "resource": resource}]
    return {"spec": {"maxReplicas": 3, "scaleTargetRef": reference, "metrics": metrics, **spec}}


def made(kind: str, document: dict[str, Any]) -> tuple[dict[str, Any], list[str]]:
    """An object with its defaults, and the fields that are complained about."""
    resource = next(r for r in REGISTRY.stored() if r.kind == kind)
    namespace = {"namespace": "default"} if resource.namespaced else {}
    whole = copy_json({"kind": kind, "metadata": {"name": "x", "uid": "u-1", **namespace}, **document})
    assert conform(load(resource), whole).unknown == []
    apply_defaults(resource, whole)
    return whole, [cause.field for cause in validate(resource, whole, None)]


GOOD: list[tuple[str, dict[str, Any], dict[str, Any]]] = [
    ("StatefulSet", {"spec": {"serviceName": "db", "selector": LABELS, "template": template(), "volumeClaimTemplates": [
        {"metadata": {"name": "data"},
         "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}]}},
     {"replicas": 1, "podManagementPolicy": "OrderedReady",
      "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}}}),
    ("DaemonSet", {"spec": {"selector": LABELS, "template": template()}},
     {"updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1, "maxSurge": 0}}}),
    ("ReplicationController", {"spec": {"template": template()}}, {"selector": {"app": "web"}, "replicas": 1}),
    ("HorizontalPodAutoscaler", {"spec": {"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}},
     {"minReplicas": 1}),
    ("PodDisruptionBudget", {"spec": {"minAvailable": "50%", "selector": LABELS}}, {}),
    ("NetworkPolicy", {"spec": {"podSelector": {}, "egress": [{"ports": [{"port": 53}]}]}},
     {"policyTypes": ["Ingress", "Egress"], "egress": [{"ports": [{"port": 53, "protocol": "TCP"}]}]}),
    ("Ingress", {"spec": {"rules": [{"host": "*.shop.example", "http": {"paths": [
        {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}]}}]}}, {}),
    ("PersistentVolumeClaim", {"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}},
     {"volumeMode": "Filesystem"}),
    ("PersistentVolume", {"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                                   "hostPath": {"path": "/data"}}}, {"persistentVolumeReclaimPolicy": "Retain"}),
    ("ResourceQuota", {"spec": {"hard": {"pods": "10", "requests.cpu": "4"}}}, {}),
    ("LimitRange", {"spec": {"limits": [{"type": "Container", "max": {"cpu": "1"}}]}},
     {"limits": [{"type": "Container", "max": {"cpu": "1"}, "default": {"cpu": "1"}, "defaultRequest": {"cpu": "1"}}]}),
]  # fmt: skip


@pytest.mark.parametrize(("kind", "document", "expected"), GOOD, ids=[g[0] for g in GOOD])
def test_common_manifests_are_defaulted_and_valid(
    kind: str, document: dict[str, Any], expected: dict[str, Any]
) -> None:
    whole, wrong = made(kind, document)
    assert wrong == []
    assert {k: whole["spec"][k] for k in expected} == expected


def test_job_selector_is_generated() -> None:
    pods = template()
    pods["spec"]["restartPolicy"] = "Never"
    job, wrong = made("Job", {"spec": {"template": pods}})
    assert wrong == []
    assert job["spec"]["selector"] == {"matchLabels": {"batch.kubernetes.io/controller-uid": "u-1"}}
    assert job["spec"]["template"]["metadata"]["labels"]["job-name"] == "x"
    assert (job["spec"]["completions"], job["spec"]["backoffLimit"]) == (1, 6)


def test_classes_and_webhooks() -> None:
    cases: list[tuple[str, dict[str, Any]]] = [
        ("PriorityClass", {"value": 1000}),
        ("RuntimeClass", {"handler": "runc"}),
        ("StorageClass", {"provisioner": "kybern.io/local"}),
        ("ValidatingWebhookConfiguration", {"webhooks": [WEBHOOK]}),
    ]
    for kind, document in cases:
        assert made(kind, document)[1] == [], kind


BAD: list[tuple[str, dict[str, Any], str]] = [
    ("PriorityClass", {"value": 2_000_000_000}, "value"),
    ("StatefulSet", {"spec": {"selector": LABELS}}, "spec.template"),
    ("DaemonSet", {"spec": {"template": template()}}, "spec.selector"),
    ("Job", {"spec": {"template": template()}}, "spec.template.spec.restartPolicy"),
    ("CronJob", {"spec": {"schedule": "every day", "jobTemplate": {}}}, "spec.schedule"),
    ("CronJob", {"spec": {"schedule": "@daily", "timeZone": "Mars/Base", "jobTemplate": {}}}, "spec.timeZone"),
    ("Ingress", {"spec": {}}, "spec"),
    ("NetworkPolicy", {"spec": {"ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["11.0.0.0/8"]}}]}]}},
     "spec.ingress[0].from[0].ipBlock.except[0]"),
    ("PodDisruptionBudget", {"spec": {"minAvailable": 1, "maxUnavailable": 1}}, "spec"),
    ("PersistentVolume", {"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}}, "spec"),
    ("PersistentVolumeClaim", {"spec": {"accessModes": ["ReadWriteOnce"]}}, "spec.resources[storage]"),
    ("LimitRange", {"spec": {"limits": [{"type": "Container", "max": {"cpu": "1"}, "min": {"cpu": "2"}}]}},
     "spec.limits[0].min[cpu]"),
    ("ValidatingWebhookConfiguration", {"webhooks": [{**WEBHOOK, "clientConfig": {"url": "http://hook.example"}}]},
     "webhooks[0].clientConfig.url"),
    ("HorizontalPodAutoscaler",
     {"spec": {"maxReplicas": 1, "minReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}},
     "spec.maxReplicas"),
    ("HorizontalPodAutoscaler", autoscaler(minReplicas=0), "spec.metrics"),
    ("HorizontalPodAutoscaler", autoscaler({"averageUtilization": 0}), "spec.metrics[0].resource.target.averageUtilization"),
    ("HorizontalPodAutoscaler", autoscaler({"value": "1"}), "spec.metrics[0].resource.target"),
    ("HorizontalPodAutoscaler", autoscaler({"averageUtilization": 5, "averageValue": "1"}),
     "spec.metrics[0].resource.target.averageValue"),
    ("HorizontalPodAutoscaler", autoscaler(behavior={"scaleUp": {"stabilizationWindowSeconds": 3601}}),
     "spec.behavior.scaleUp.stabilizationWindowSeconds"),
    ("HorizontalPodAutoscaler",
     autoscaler(behavior={"scaleDown": {"policies": [{"type": "Pods", "value": 1, "periodSeconds": 1801}]}}),
     "spec.behavior.scaleDown.policies[0].periodSeconds"),
    ("HorizontalPodAutoscaler", autoscaler(behavior={"scaleUp": {"tolerance": "-0.1"}}), "spec.behavior.scaleUp.tolerance"),
]  # fmt: skip


@pytest.mark.parametrize(("kind", "document", "field"), BAD, ids=[f"{b[0]}-{b[2]}" for b in BAD])
def test_validation_errors_name_the_field(kind: str, document: dict[str, Any], field: str) -> None:
    assert field in made(kind, document)[1]


async def test_autoscaler_v1_conversion_round_trip() -> None:
    older = REGISTRY.find("autoscaling", "v1", "horizontalpodautoscalers")
    assert older is not None
    assert older.conversion is not None
    memory = {
        "type": "Resource",
        "resource": {"name": "memory", "target": {"type": "AverageValue", "averageValue": "1Gi"}},
    }
    spec = {
        "maxReplicas": 3,
        "minReplicas": 1,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
    }
    sent = {"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "x"},
            "spec": {**spec, "targetCPUUtilizationPercentage": 60}}  # fmt: skip
    (stored,) = await older.conversion.to_stored([copy_json(sent)])
    assert stored["apiVersion"] == "autoscaling/v2"
    assert stored["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"] == 60
    assert (await older.conversion.from_stored([copy_json(stored)])) == [sent]
    stored["spec"]["metrics"].append(memory)
    converted = await older.conversion.from_stored([copy_json(stored)])
    assert converted[0]["spec"]["targetCPUUtilizationPercentage"] == 60
    assert (await older.conversion.to_stored(converted)) == [stored]
    # What version 1 has no fields for is told in annotations, and does not come back as such.
    conditions = [{"type": "AbleToScale", "status": "True"}]
    (shown_again,) = await older.conversion.from_stored([{**copy_json(stored), "status": {"conditions": conditions}}])
    annotations = shown_again["metadata"]["annotations"]
    assert msgspec.json.decode(annotations["autoscaling.alpha.kubernetes.io/conditions"]) == conditions
    assert (await older.conversion.to_stored([shown_again]))[0]["metadata"] == {"name": "x"}
