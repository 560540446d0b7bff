"""An ordinary object of every kind that the role `edit` may write, and the ways in which each can grow."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kybern.document import Document

# The item with this number: a value for a list, a key and a value for a map, or a piece of a string.
Item = Callable[[int], Any]

IMAGE = "kybern/busybox:1"
NOW = "2026-01-01T00:00:00Z"
MICRO_NOW = "2026-01-01T00:00:00.000000Z"


@dataclass(frozen=True)
class Kind:
    """`growth` maps the path of a list, a map or a string (with `/`) to its items."""

    api_version: str
    kind: str
    plural: str
    body: Document
    growth: Mapping[str, Item] = field(default_factory=dict)
    # The path of the pod's spec, if there is one.
    pod: str = ""

    @property
    def group(self) -> str:
        return self.api_version.rpartition("/")[0]

    def url(self, namespace: str) -> str:
        return f"/{'apis' if self.group else 'api'}/{self.api_version}/namespaces/{namespace}/{self.plural}"


def _under(prefix: str, growth: Mapping[str, Item]) -> dict[str, Item]:
    return {f"{prefix}/{path}": item for path, item in growth.items()}


def _label(n: int) -> tuple[str, str]:
    return f"k{n}", "v"


def _absent(n: int) -> Document:
    return {"key": f"k{n}", "operator": "NotIn", "values": ["v"]}


def _block(n: int) -> str:
    return f"10.{128 + (n >> 15) % 64}.{(n >> 7) % 256}.{n % 128 * 2}/32"


def _container(n: int) -> Document:
    return {"name": f"c{n}", "image": IMAGE, "imagePullPolicy": "Never"}


def _term(n: int) -> Document:
    return {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {f"k{n}": "v"}}}


def _uid(n: int) -> str:
    return f"00000000-0000-4000-8000-{n:012}"


METADATA_GROWTH: dict[str, Item] = {
    "metadata/labels": _label,
    "metadata/annotations": _label,
    "metadata/finalizers": lambda n: f"example.com/f{n}",
    "metadata/ownerReferences": lambda n: {"apiVersion": "v1", "kind": "ConfigMap", "name": f"o{n}", "uid": _uid(n)},
}

_SELECTOR = {"matchLabels": {"app": "NAME"}, "matchExpressions": [_absent(-1)]}
_SELECTOR_GROWTH: dict[str, Item] = {"matchExpressions": _absent, "matchExpressions/0/values": lambda n: f"v{n}"}
_PROBE = {"exec": {"command": ["true"]}, "periodSeconds": 10, "timeoutSeconds": 1, "initialDelaySeconds": 1}
_POD: Document = {
    "terminationGracePeriodSeconds": 0,
    "hostname": "h",
    "securityContext": {"runAsUser": 1, "runAsGroup": 1, "fsGroup": 1, "supplementalGroups": [1]},
    "tolerations": [{"key": "a", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1}],
    "hostAliases": [{"ip": "127.0.0.2", "hostnames": ["a"]}],
    "dnsConfig": {"options": [{"name": "ndots", "value": "1"}]},
    "containers": [
        {
            **_container(-1),
            "name": "main",
            "command": ["sh", "-c", "exec sleep 600"],
            "args": ["a"],
            "workingDir": "/",
            "terminationMessagePath": "/dev/termination-log",
            "env": [{"name": "A", "value": "a"}],
            "ports": [{"name": "http", "containerPort": 80}],
            "resources": {"requests": {"cpu": "1m", "memory": "8Mi"}, "limits": {"cpu": "1", "memory": "64Mi"}},
            "readinessProbe": _PROBE,
            "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}, {"name": "facts", "mountPath": "/facts"}],
        }
    ],
    "volumes": [
        {"name": "scratch", "emptyDir": {"sizeLimit": "1Mi"}},
        {"name": "facts", "downwardAPI": {"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]}},
        {"name": "joined", "projected": {"sources": [{"configMap": {"name": "kube-root-ca.crt"}}]}},
    ],
}
_NODE_AFFINITY = "affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution"
_ANTI_AFFINITY = "affinity/podAntiAffinity"
_POD_GROWTH: dict[str, Item] = {
    "containers": _container,
    "initContainers": _container,
    "volumes": lambda n: {"name": f"v{n}", "emptyDir": {}},
    "volumes/1/downwardAPI/items": lambda n: {"path": f"p{n}", "fieldRef": {"fieldPath": "metadata.name"}},
    "volumes/2/projected/sources": lambda n: {"configMap": {"name": f"m{n}", "optional": True}},
    "containers/0/volumeMounts": lambda n: {"name": "scratch", "mountPath": f"/m{n}"},
    "containers/0/args": lambda _: "$(A)",
    "containers/0/env": lambda n: {"name": f"E{n}", "value": f"$(E{n - 1})$(E{n - 1})" if n % 2 else "x"},
    "containers/0/env/0/value": lambda _: "$($(",
    "containers/0/envFrom": lambda n: {"configMapRef": {"name": f"m{n}", "optional": True}},
    "containers/0/ports": lambda n: {"name": f"p{n}", "containerPort": n % 65535 + 1},
    "containers/0/resources/limits": lambda n: (f"example.com/r{n}", "1"),
    "containers/0/readinessProbe/exec/command": lambda _: "a",
    "securityContext/supplementalGroups": lambda n: n + 2,
    "tolerations": lambda n: {"key": f"k{n}", "operator": "Exists"},
    "hostAliases/0/hostnames": lambda n: f"h{n}",
    "dnsConfig/options": lambda n: {"name": f"o{n}"},
    "imagePullSecrets": lambda n: {"name": f"s{n}"},
    "nodeSelector": _label,
    "readinessGates": lambda n: {"conditionType": f"example.com/g{n}"},
    "schedulingGates": lambda n: {"name": f"example.com/g{n}"},
    f"{_NODE_AFFINITY}/nodeSelectorTerms": lambda n: {"matchExpressions": [_absent(n)]},
    f"{_ANTI_AFFINITY}/requiredDuringSchedulingIgnoredDuringExecution": _term,
    f"{_ANTI_AFFINITY}/preferredDuringSchedulingIgnoredDuringExecution": lambda n: {
        "weight": 1,
        "podAffinityTerm": {**_term(n), "namespaceSelector": {}},
    },
    "topologySpreadConstraints": lambda n: {
        **_term(n),
        "topologyKey": f"k{n}",
        "maxSkew": 1,
        "whenUnsatisfiable": "ScheduleAnyway",
    },
}
# Pods that grow here would take the machine's processes or mounts, so they are kept from being scheduled.
UNSCHEDULED = ("/containers", "/initContainers", "/volumes", "/volumeMounts")

_TEMPLATE = {"metadata": {"labels": {"app": "NAME"}}, "spec": _POD}
_TEMPLATE_GROWTH = {**_under("template/spec", _POD_GROWTH), "template/metadata/labels": _label}
_REPLICATED = {"replicas": 1, "minReadySeconds": 1, "selector": _SELECTOR, "template": _TEMPLATE}
_REPLICATED_GROWTH = _under("spec", {**_TEMPLATE_GROWTH, **_under("selector", _SELECTOR_GROWTH)})
_CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
_JOB = {
    "completions": 2,
    "parallelism": 1,
    "completionMode": "Indexed",
    "backoffLimit": 1,
    "activeDeadlineSeconds": 600,
    "ttlSecondsAfterFinished": 600,
    "template": {**_TEMPLATE, "spec": {**_POD, "restartPolicy": "Never"}},
}
_PEER = {"ipBlock": {"cidr": "10.128.0.0/9", "except": ["10.255.0.0/16"]}}
_BACKEND = {"service": {"name": "web", "port": {"number": 80}}}
_PATH = {"path": "/", "pathType": "Prefix", "backend": _BACKEND}
_DEVICES = {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c", "count": 1}}]}}
_DEVICES_GROWTH: dict[str, Item] = {
    "devices/requests": lambda n: {"name": f"r{n}", "exactly": {"deviceClassName": "c"}},
    "devices/requests/0/exactly/selectors": lambda n: {
        "cel": {"expression": f"device.a != {n}" + " && device.b != 1" * 500}
    },
}
_REGARDING = {"kind": "Pod", "namespace": "NAMESPACE", "name": "p"}
_METRIC = {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "AverageValue", "averageValue": "1"}}}


def _workload(api_version: str, kind: str, spec: Document, growth: Mapping[str, Item] = _REPLICATED_GROWTH) -> Kind:
    return Kind(api_version, kind, f"{kind.lower()}s", {"spec": spec}, growth, "spec/template/spec")


def _without(document: Document, key: str) -> Document:
    return {k: v for k, v in document.items() if k != key}


_ROLLING = {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}

KINDS = (
    Kind("v1", "Pod", "pods", {"spec": {**_POD, "activeDeadlineSeconds": 600}}, _under("spec", _POD_GROWTH), "spec"),
    _workload("apps/v1", "ReplicaSet", _REPLICATED),
    _workload(
        "apps/v1",
        "Deployment",
        {**_REPLICATED, "strategy": _ROLLING, "progressDeadlineSeconds": 600, "revisionHistoryLimit": 1},
    ),
    _workload("apps/v1", "DaemonSet", {**_without(_REPLICATED, "replicas"), "updateStrategy": _ROLLING}),
    _workload(
        "apps/v1",
        "StatefulSet",
        {**_REPLICATED, "serviceName": "web", "podManagementPolicy": "Parallel", "ordinals": {"start": 0}},
        {**_REPLICATED_GROWTH, "spec/volumeClaimTemplates": lambda n: {"metadata": {"name": f"t{n}"}, "spec": _CLAIM}},
    ),
    _workload(
        "v1", "ReplicationController", {**_REPLICATED, "selector": {"app": "NAME"}}, _under("spec", _TEMPLATE_GROWTH)
    ),
    _workload("batch/v1", "Job", _JOB, _under("spec", _TEMPLATE_GROWTH)),
    Kind(
        "batch/v1",
        "CronJob",
        "cronjobs",
        {
            "spec": {
                "schedule": "* * * * *",
                "timeZone": "Etc/UTC",
                "startingDeadlineSeconds": 60,
                "successfulJobsHistoryLimit": 1,
                "jobTemplate": {"spec": _JOB},
            }
        },
        {**_under("spec/jobTemplate/spec", _TEMPLATE_GROWTH), "spec/schedule": lambda n: f",{n % 7}"},
        "spec/jobTemplate/spec/template/spec",
    ),
    Kind("v1", "ConfigMap", "configmaps", {"data": {"a": "a"}}, {"data": _label, "data/a": lambda _: "\n"}),
    Kind(
        "v1",
        "Secret",
        "secrets",
        {"type": "Opaque", "data": {"a": "YWFh"}},
        {"data": lambda n: (f"k{n}", base64.b64encode(b"v").decode()), "data/a": lambda _: "YWFh"},
    ),
    Kind(
        "v1",
        "ServiceAccount",
        "serviceaccounts",
        {"secrets": [{"name": "s"}]},
        {"secrets": lambda n: {"name": f"s{n}"}, "imagePullSecrets": lambda n: {"name": f"s{n}"}},
    ),
    Kind(
        "v1",
        "Service",
        "services",
        {
            "spec": {
                "selector": {"app": "web"},
                "ports": [{"name": "http", "port": 65535, "targetPort": 8080, "appProtocol": "http"}],
                "sessionAffinity": "ClientIP",
                "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 10}},
            }
        },
        {"spec/ports": lambda n: {"name": f"p{n}", "port": n + 1}, "spec/selector": _label},
    ),
    Kind(
        "v1",
        "PersistentVolumeClaim",
        "persistentvolumeclaims",
        {"spec": {**_CLAIM, "selector": _SELECTOR}},
        _under("spec/selector", _SELECTOR_GROWTH),
    ),
    Kind(
        "networking.k8s.io/v1",
        "Ingress",
        "ingresses",
        {
            "spec": {
                "tls": [{"secretName": "s", "hosts": ["NAME.noisy.test"]}],
                "rules": [{"host": "NAME.noisy.test", "http": {"paths": [_PATH]}}],
            }
        },
        {
            "spec/rules": lambda n: {"host": f"h{n}.noisy.test", "http": {"paths": [_PATH]}},
            "spec/rules/0/http/paths": lambda n: {
                **_PATH,
                "path": f"/p{n}",
                "backend": {"service": {"name": f"s{n}", "port": {"number": 80}}},
            },
            "spec/rules/0/http/paths/0/path": lambda _: "a/",
            "spec/tls": lambda n: {"secretName": f"s{n}", "hosts": [f"h{n}.noisy.test"]},
            "spec/tls/0/hosts": lambda n: f"h{n}.noisy.test",
        },
    ),
    Kind(
        "networking.k8s.io/v1",
        "NetworkPolicy",
        "networkpolicies",
        {
            "spec": {
                "podSelector": {"matchExpressions": [_absent(-1)]},
                "ingress": [{"from": [_PEER], "ports": [{"port": 80, "endPort": 65535}]}],
                "egress": [{"to": [_PEER]}],
            }
        },
        {
            **_under("spec/podSelector", _SELECTOR_GROWTH),
            "spec/ingress": lambda n: {"from": [{"ipBlock": {"cidr": _block(n)}}], "ports": [{"port": n % 65535 + 1}]},
            "spec/ingress/0/from": lambda n: {
                "namespaceSelector": {},
                "podSelector": {"matchExpressions": [_absent(n)]},
            },
            "spec/ingress/0/from/0/ipBlock/except": _block,
            "spec/ingress/0/ports": lambda n: {"port": f"p{n}" if n % 2 else n % 65535 + 1},
            "spec/egress/0/to": lambda n: {"ipBlock": {"cidr": _block(n)}},
        },
    ),
    Kind(
        "autoscaling/v2",
        "HorizontalPodAutoscaler",
        "horizontalpodautoscalers",
        {
            "spec": {
                "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
                "minReplicas": 1,
                "maxReplicas": 2,
                "metrics": [_METRIC],
                "behavior": {"scaleUp": {"policies": [{"type": "Percent", "value": 1, "periodSeconds": 1}]}},
            }
        },
        {
            "spec/metrics": lambda _: _METRIC,
            "spec/behavior/scaleUp/policies": lambda n: {"type": "Pods", "value": n + 1, "periodSeconds": 1},
        },
    ),
    Kind(
        "policy/v1",
        "PodDisruptionBudget",
        "poddisruptionbudgets",
        {"spec": {"minAvailable": 1, "selector": {"matchExpressions": [_absent(-1)]}}},
        _under("spec/selector", _SELECTOR_GROWTH),
    ),
    Kind(
        "coordination.k8s.io/v1",
        "Lease",
        "leases",
        {"spec": {"holderIdentity": "a", "leaseDurationSeconds": 1, "leaseTransitions": 1, "renewTime": MICRO_NOW}},
        {"spec/holderIdentity": lambda _: "a"},
    ),
    Kind(
        "v1",
        "Event",
        "events",
        {"involvedObject": _REGARDING, "reason": "R", "message": "m", "count": 1, "lastTimestamp": NOW},
        {"message": lambda _: "a "},
    ),
    Kind(
        "events.k8s.io/v1",
        "Event",
        "events",
        {
            "regarding": _REGARDING,
            "eventTime": MICRO_NOW,
            "reportingController": "example.com/c",
            "reportingInstance": "i",
            "action": "A",
            "reason": "R",
            "type": "Warning",
            "note": "n",
            "series": {"count": 2, "lastObservedTime": MICRO_NOW},
        },
        {"note": lambda _: "a "},
    ),
    Kind("resource.k8s.io/v1", "ResourceClaim", "resourceclaims", {"spec": _DEVICES}, _under("spec", _DEVICES_GROWTH)),
    Kind(
        "resource.k8s.io/v1",
        "ResourceClaimTemplate",
        "resourceclaimtemplates",
        {"spec": {"spec": _DEVICES}},
        _under("spec/spec", _DEVICES_GROWTH),
    ),
    Kind(
        "scheduling.k8s.io/v1beta1", "PodGroup", "podgroups", {"spec": {"schedulingPolicy": {"gang": {"minCount": 1}}}}
    ),
)
