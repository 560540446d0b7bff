"""A valid object of every kind that is stored."""

from __future__ import annotations

import base64
from typing import Any

from kybern import pki
from kybern.api import resources
from kybern.api.kind import Resource
from kybern.api.metadata import copy_json
from node.volumes.projected.certificates import new_key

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
    "StorageVersionMigration": {"spec": {"resource": {"group": "", "resource": "ones"}}},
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
