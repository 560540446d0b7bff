"""Every kind can be created, read, listed, watched, changed and deleted, alone and as a collection; its status too."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from kybern import pki
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kind import Resource
from kybern.api.metadata import copy_json
from master.interface import DeleteOptions, ListOptions, Target
from node.volumes.projected.certificates import new_key
from tests.integration.apiserver.api import ADMIN, Api

LABELS = {"matchLabels": {"app": "web"}}
CONTAINERS = [{"name": "c", "image": "i"}]
TEMPLATE = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": CONTAINERS}}
WEB = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}
ONCE = {"spec": {"containers": CONTAINERS, "restartPolicy": "Never"}}
WORKLOAD = {"spec": {"selector": LABELS, "template": TEMPLATE}}
RULE = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"], "operations": ["CREATE"]}
HOOKS = {
    "webhooks": [
        {
            "name": "a.hooks.example", "rules": [{**RULE, "resources": ["bindings"]}], "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "clientConfig": {"url": "https://hooks.example/"},
        }
    ]
}  # fmt: skip
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
ROLE = {"rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]}
DEVICES = {"spec": {"devices": {"requests": [{"name": "a", "exactly": {"deviceClassName": "gpu"}}]}}}


def bound(kind: str) -> dict[str, Any]:
    subject = {"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": "ann"}
    return {"roleRef": {"apiGroup": subject["apiGroup"], "kind": kind, "name": "view"}, "subjects": [subject]}


# What each kind asks for at the least; the others are content with a name.
DOCUMENTS: dict[str, dict[str, Any]] = {
    "Event": {"involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"}, "reason": "R", "type": "Normal"},
    "Pod": {"spec": {"containers": CONTAINERS}},
    "Service": {"spec": {"ports": [{"port": 80}]}},
    "LimitRange": {"spec": {"limits": [{"type": "Pod", "max": {"cpu": "9"}}]}},
    "ResourceQuota": {"spec": {"hard": {"pods": "10"}}},
    "PersistentVolumeClaim": {"spec": CLAIM},
    "PersistentVolume": {
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/data"}}
    },
    "PodTemplate": {"template": TEMPLATE},
    "ReplicationController": {"spec": {"template": TEMPLATE}},
    "MutatingWebhookConfiguration": HOOKS,
    "ValidatingWebhookConfiguration": HOOKS,
    "ValidatingAdmissionPolicy": {
        "spec": {"matchConstraints": {"resourceRules": [RULE]}, "validations": [{"expression": "true"}]}
    },
    "ValidatingAdmissionPolicyBinding": {"spec": {"policyName": "none", "validationActions": ["Audit"]}},
    "MutatingAdmissionPolicy": {
        "spec": {
            "matchConstraints": {"resourceRules": [RULE]}, "reinvocationPolicy": "Never",
            "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": "[]"}}],
        }
    },
    "MutatingAdmissionPolicyBinding": {"spec": {"policyName": "none"}},
    "ControllerRevision": {"revision": 1, "data": {"spec": {}}},
    "DaemonSet": WORKLOAD,
    "Deployment": WORKLOAD,
    "ReplicaSet": WORKLOAD,
    "StatefulSet": {"spec": {**WORKLOAD["spec"], "serviceName": "web"}},
    "HorizontalPodAutoscaler": {"spec": {"maxReplicas": 3, "scaleTargetRef": WEB}},
    "CronJob": {"spec": {"schedule": "@daily", "jobTemplate": {"spec": {"template": ONCE}}}},
    "Job": {"spec": {"template": ONCE}},
    "ResourceClaimTemplate": {"spec": DEVICES},
    "ResourceClaim": DEVICES,
    "ResourceSlice": {
        "spec": {
            "driver": "gpu.example", "nodeName": "n1", "pool": {"name": "p", "generation": 1, "resourceSliceCount": 1}
        }
    },
    "EndpointSlice": {"addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"]}]},
    "FlowSchema": {"spec": {"priorityLevelConfiguration": {"name": "exempt"}}},
    "PriorityLevelConfiguration": {
        "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 1, "limitResponse": {"type": "Reject"}}}
    },
    "IngressClass": {"spec": {"controller": "example.com/ingress"}},
    "Ingress": {"spec": {"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}}},
    "IPAddress": {"spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "web"}}},
    "ServiceCIDR": {"spec": {"cidrs": ["10.97.0.0/24"]}},
    "NetworkPolicy": {"spec": {"podSelector": {}}},
    "PodDisruptionBudget": {"spec": {"minAvailable": 1, "selector": LABELS}},
    "Role": ROLE,
    "ClusterRole": ROLE,
    "RoleBinding": bound("ClusterRole"),
    "ClusterRoleBinding": bound("ClusterRole"),
    "ClusterTrustBundle": {"spec": {"trustBundle": pki.new_ca("ca", pki.utc_now()).cert_pem.decode()}},
    "PodCertificateRequest": {
        "spec": {
            "signerName": "mesh.example/pods", "stubPKCS10Request": base64.b64encode(new_key("ED25519")[1]).decode(),
            **{f"{kind}{part}": "a" for kind in ("pod", "serviceAccount", "node") for part in ("Name", "UID")},
        }
    },
    "DeviceTaintRule": {"spec": {"taint": {"key": "broken", "effect": "NoSchedule"}}},
    "StorageVersionMigration": {"spec": {"resource": {"group": "shop.example", "resource": "ones"}}},
    "CSIDriver": {"spec": {}},
    "PriorityClass": {"value": 1},
    "RuntimeClass": {"handler": "runc"},
    "PodGroup": {"spec": {"schedulingPolicy": {"basic": {}}}},
    "CSINode": {"spec": {"drivers": []}},
    "CSIStorageCapacity": {"storageClassName": "local"},
    "StorageClass": {"provisioner": "example.com/disk"},
    "VolumeAttachment": {
        "spec": {"attacher": "csi.example", "nodeName": "n1", "source": {"persistentVolumeName": "pv"}}
    },
    "VolumeAttributesClass": {"driverName": "csi.example", "parameters": {"iops": "100"}},
}  # fmt: skip
CONDITION = {
    "type": "Seen",
    "status": "True",
    "reason": "R",
    "message": "m",
    "lastTransitionTime": "2026-01-01T00:00:00Z",
}
# A status to write, for the kinds that a condition does not suit.
STATUSES: dict[str, dict[str, Any]] = {
    "ResourceQuota": {"used": {"pods": "3"}},
    "PersistentVolume": {"message": "seen"},
    "CronJob": {"lastScheduleTime": "2026-01-01T00:00:00Z"},
    "Ingress": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}},
    "VolumeAttachment": {"attached": True},
    "PodCertificateRequest": {"conditions": [{**CONDITION, "type": "Denied"}]},
    "ResourceClaim": {
        "allocation": {"devices": {"results": [{"request": "a", "driver": "gpu.example", "pool": "p", "device": "d"}]}}
    },
}
# The kinds whose labels kube-apiserver lets a write of the status change, and those whose annotations.
LABELED = frozenset({
    "Namespace", "Node", "Pod", "Service", "ResourceQuota", "PersistentVolumeClaim", "PersistentVolume",
    "ReplicationController", "DaemonSet", "ReplicaSet", "StatefulSet", "HorizontalPodAutoscaler", "CronJob", "Job",
    "Ingress", "PodDisruptionBudget", "CustomResourceDefinition",
})  # fmt: skip
ANNOTATED = LABELED | {"Deployment"}
# Names that say what the object is.
NAMES = {
    "IPAddress": ("10.96.7.1", "10.96.7.2"),
    "APIService": ("v1.one.example", "v1.two.example"),
    "CustomResourceDefinition": ("ones.shop.example", "twos.shop.example"),
}
STORED = [r for r in resources.built_in().stored() if r.kind != "CertificateSigningRequest"]


def made(resource: Resource, name: str, **labels: str) -> dict[str, Any]:
    document: dict[str, Any] = copy_json(DOCUMENTS.get(resource.kind, {}))
    if resource.kind == "APIService":
        version, _, group = name.partition(".")
        document["spec"] = {"group": group, "version": version, "groupPriorityMinimum": 9, "versionPriority": 9}
    if resource.kind == "CustomResourceDefinition":
        plural = name.partition(".")[0]
        names = {"plural": plural, "singular": plural[:-1], "kind": plural[:-1].title()}
        served = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
        document["spec"] = {"group": "shop.example", "names": names, "scope": "Namespaced", "versions": [served]}
    document["metadata"] = {"name": name, "labels": labels}
    return document


@pytest.mark.parametrize("resource", STORED, ids=lambda r: r.kind)
async def test_lifecycle_of_each_kind(api: Api, resource: Resource) -> None:
    one, two = NAMES.get(resource.kind, ("one", "two"))
    async with api.watch(resource, labels="team") as watching:
        created = await api.create(resource, made(resource, one, team="red"))
        await api.create(resource, made(resource, two, kept="yes"))
        assert (await watching.next()) == ("ADDED", one)
        assert created["metadata"]["uid"]

        patched = await api.patch(resource, one, {"metadata": {"labels": {"team": "blue"}}})
        assert (await watching.next()) == ("MODIFIED", one)
        patched["metadata"]["annotations"] = {**(patched["metadata"].get("annotations") or {}), "note": "é <b>"}
        updated = await api.update(resource, patched)
        assert (await watching.next()) == ("MODIFIED", one)
        assert await api.get(resource, one) == updated
        assert updated["metadata"]["labels"]["team"] == "blue"
        assert await api.names(resource, labels="team=blue") == [one]
        if any(s.name == "status" for s in resource.subresources):
            await _status(api, resource, one)
            assert (await watching.next()) == ("MODIFIED", one)

        if "deletecollection" in resource.verbs:
            target = Target(resource, "default" if resource.namespaced else "")
            await api.handlers.delete_collection(ADMIN, target, ListOptions(labels="team=blue"), DeleteOptions())
        else:
            await api.delete(resource, one)
        event, name = await watching.next()
        assert name == one
        # Some wait for their finalizers; nobody takes these away here.
        assert event == "DELETED" or (await api.get(resource, one))["metadata"]["deletionTimestamp"]
    assert "deletionTimestamp" not in (await api.get(resource, two))["metadata"]


async def _status(api: Api, resource: Resource, name: str) -> None:
    """The status is written through its subresource, and only there."""
    before = await api.get(resource, name, sub="status")
    status = STATUSES.get(resource.kind, {"conditions": [CONDITION]})
    changed = {**copy_json(before), "status": {**(before.get("status") or {}), **status}}
    assert await api.update(resource, changed) == before
    changed["metadata"]["annotations"]["note"] = "seen"
    changed["metadata"]["labels"]["seen"] = "yes"
    after = await api.update(resource, changed, sub="status")
    assert {field: after["status"].get(field) for field in status} == status
    assert after.get("spec") == before.get("spec")
    assert ("seen" in after["metadata"]["labels"]) == (resource.kind in LABELED)
    assert (after["metadata"]["annotations"]["note"] == "seen") == (resource.kind in ANNOTATED)
    assert await api.get(resource, name) == after


async def test_metadata_through_status_and_finalize_is_validated(api: Api) -> None:
    await api.create(resources.PODS, made(resources.PODS, "one"))
    with pytest.raises(StatusError, match=r"metadata\.labels: Invalid value"):
        await api.patch(resources.PODS, "one", {"metadata": {"labels": {"a b": "c"}}}, sub="status")
    metadata = {"finalizers": ["example.com/a"], "ownerReferences": [{**WEB, "uid": "u"}]}
    patched = await api.patch(resources.PODS, "one", {"metadata": metadata}, sub="status")
    assert patched["metadata"].keys() & metadata == {"finalizers"}
    namespace = await api.get(resources.NAMESPACES, "default")
    namespace["metadata"]["labels"]["a"] = "b"
    assert (await api.update(resources.NAMESPACES, namespace, sub="finalize"))["metadata"]["labels"]["a"] == "b"


async def test_resource_version_zero_is_no_precondition(api: Api) -> None:
    document: dict[str, Any] = {"metadata": {"name": "one", "resourceVersion": "0"}}
    await api.create(resources.CONFIG_MAPS, document)
    assert (await api.update(resources.CONFIG_MAPS, {**document, "data": {"a": "1"}}))["data"] == {"a": "1"}
    assert (await api.patch(resources.CONFIG_MAPS, "one", {**document, "data": {"a": "2"}}))["data"] == {"a": "2"}
    with pytest.raises(StatusError, match="has been modified"):
        await api.update(resources.CONFIG_MAPS, {"metadata": {"name": "one", "resourceVersion": "1"}})
