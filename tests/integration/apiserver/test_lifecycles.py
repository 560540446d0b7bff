"""Every kind can be created, read, listed, watched, changed and deleted, alone and as a collection; its status too."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from kybern import pki
from kybern.api import resources
from kybern.api.kinds.kind import Resource
from kybern.api.metadata import copy_json
from master.interface import DeleteOptions, ListOptions, Target
from node.volumes.certificates import new_key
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
    "NetworkPolicy": {"spec": {"podSelector": {}}},
    "PodDisruptionBudget": {"spec": {"minAvailable": 1, "selector": LABELS}},
    "Role": ROLE,
    "ClusterRole": ROLE,
    "RoleBinding": bound("ClusterRole"),
    "ClusterRoleBinding": bound("ClusterRole"),
    "ClusterTrustBundle": {"spec": {"trustBundle": pki.new_authority("ca", pki.utc_now()).cert_pem.decode()}},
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
TOLD = frozenset({"Deployment", "DaemonSet", "Job", "Node", "Namespace", "PersistentVolumeClaim", "Pod"})
# Names that say what the object is.
NAMES = {
    "IPAddress": ("10.96.7.1", "10.96.7.2"),
    "APIService": ("v1.one.example", "v1.two.example"),
    "CustomResourceDefinition": ("ones.shop.example", "twos.shop.example"),
}
STORED = [r for r in resources.built_in().stored() if r.kind not in ("CertificateSigningRequest", "ServiceCIDR")]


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
async def test_a_kind_from_its_creation_to_its_end(api: Api, resource: Resource) -> None:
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
            after = await _status(api, resource, one)
            if after != updated:
                assert (await watching.next()) == ("MODIFIED", one)

        if "deletecollection" in resource.verbs:
            target = Target(resource, "default" if resource.namespaced else "")
            await api.handlers.delete_collection(ADMIN, target, ListOptions(labels="team=blue"), DeleteOptions())
        else:
            await api.delete(resource, one)
        event, name = await watching.next()
        # Some wait for their finalizers or for their node; nobody takes these away here.
        assert (event, name) in {("DELETED", one), ("MODIFIED", one)}
    assert two in await api.names(resource, labels="kept=yes")


async def _status(api: Api, resource: Resource, name: str) -> dict[str, Any]:
    """The status is written through its own door, which changes nothing else."""
    before = await api.get(resource, name, sub="status")
    changed = copy_json(before)
    changed["metadata"]["annotations"]["note"] = "seen"
    changed["metadata"]["labels"]["team"] = "green"
    changed["status"] = {**(before.get("status") or {}), "conditions": [CONDITION]} if resource.kind in TOLD else {}
    after = await api.update(resource, changed, sub="status")
    assert after.get("spec") == before.get("spec")
    assert after["metadata"]["labels"]["team"] == "blue"
    assert (after["metadata"]["annotations"]["note"] == "seen") == resource.definition.status_annotations
    assert await api.get(resource, name) == after
    return after
