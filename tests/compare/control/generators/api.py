"""The API server alone: every kind's fields, names, updates, subresources and table.

Most writes are dry runs. Controllers' results are left to the other areas, so nothing here settles.
"""

from __future__ import annotations

import functools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

from kybern.api import resources, schema
from kybern.api.resources import Resource
from kybern.document import Document
from master.auth.default_roles import default_objects
from tests.compare.control.generators.script import HOLD, Script
from tests.compare.scenario import Scenario, Step
from tests.integration.apiserver.valid import STORED, made
from tests.integration.apiserver.variants import nearby, variants

SAMPLES = Path(__file__).with_name("samples.yaml").read_text()
_APPLY = "dryRun=All&fieldManager=tester"
_DRY = "dryRun=All&fieldValidation=Strict"
# Pod templates and the further lists of containers have the rules of pods and their containers.
_SKIPPED = (
    ".metadata", ".status", ".template.spec", ".jobTemplate.spec", ".initContainers", ".ephemeralContainers",
    ".openAPIV3Schema", ".kind", ".apiVersion",
)  # fmt: skip
# Kubernetes 1.34 serves these in other versions or not at all.
_LATER = (
    "MutatingAdmissionPolicy", "MutatingAdmissionPolicyBinding", "ClusterTrustBundle", "PodCertificateRequest",
    "DeviceTaintRule", "StorageVersionMigration", "PodGroup",
)  # fmt: skip
# The first would change the addresses of other scenarios' Services; the second holds a random key.
_SHARED = "ServiceCIDR", "CertificateSigningRequest"
KINDS = [resource for resource in STORED if resource.kind not in (*_LATER, *_SHARED)]
_METADATA = {"labels": {"a": "b"}, "annotations": {"a": "b"}, "finalizers": [HOLD]}
_NAMES = (
    "A", "a_b", "a.b", "-a", "a-", "1a", "a:b", "a b", "a%b", "a/b", ".", "..", "", "é", "a..b", "system:a",
    *("a" * length for length in (52, 53, 63, 64, 253, 254)),
)  # fmt: skip


def _document(resource: Resource, name: str) -> Document:
    """A valid object that no controller writes to, if there is a way to say so, and that affects no other scenario."""
    names = {"APIService": f"v1.{name}.$NS.example", "CustomResourceDefinition": f"{name}s.$NS.example"}
    names["IPAddress"] = f"$IP{len(name)}"
    document = made(resource, names.get(resource.kind, f"{name}-$NS"))
    document["metadata"].pop("labels")
    if resource.kind == "CustomResourceDefinition":
        document["spec"]["group"] = "$NS.example"
    if resource.kind == "Event":
        document["involvedObject"]["namespace"] = "$NS"
    if resource.kind == "Pod":
        document["spec"]["schedulerName"] = "none"
    if resource.kind in ("Deployment", "ReplicaSet", "StatefulSet", "ReplicationController"):
        document["spec"]["replicas"] = 0
    if resource.kind == "DaemonSet":
        document["spec"]["template"]["spec"]["nodeSelector"] = {"none": "none"}
    if resource.kind == "Job":
        document["spec"]["parallelism"] = 0
    if resource.kind == "CronJob":
        document["spec"]["suspend"] = True
    if resource.kind == "PersistentVolumeClaim":
        document["spec"]["storageClassName"] = "$NS"
    if resource.kind == "Node":
        document["spec"] = {"unschedulable": True}
    return {"apiVersion": resource.api_version, "kind": resource.kind, **document}


@functools.cache
def _changes(resource: Resource) -> list[tuple[str, Document]]:
    """Objects named `other` that differ from a valid one in one field."""
    found = list(variants(schema.load(resource), _document(resource, "other"), _SKIPPED))
    for sample in yaml.safe_load_all(SAMPLES):
        if sample["kind"] == resource.kind:
            sample["metadata"] = {"name": "other-$NS"}
            found += [("the sample", sample), *nearby(schema.load(resource), sample)]
    return [(c, d) for c, d in found if not c.startswith((".kind=", ".apiVersion=", ".metadata", ".status"))]


@functools.cache
def _status_changes(resource: Resource) -> list[tuple[str, Document]]:
    return list(variants(schema.load(resource).properties["status"], {}, (".initContainerStatuses",), ".status"))


def _step(about: str, dry: bool = True, /, **step: Any) -> Step:
    return {**step, "about": about, "settle": False, **({"query": _DRY} if dry else {})}


def _existing(resource: Resource) -> tuple[str, list[Step]]:
    """Create an object, and let controllers write what they write to it."""
    document = _document(resource, "one")
    return f"{resource.kind}/{document['metadata']['name']}", [{"create": document}]


def _creation(resource: Resource, change: str, document: Document) -> Step:
    return _step(f"{resource.kind} {change[:100]}", create=document)


def _update(target: str, change: str, document: Document) -> Step:
    return _step(f"{target.partition('/')[0]} {change[:100]}", patch=target, **{"with": {**document, "metadata": {}}})


def _weighted_kind(s: Script) -> Resource:
    return s.choices(KINDS, [len(_changes(resource)) ** 0.5 for resource in KINDS])[0]


def fields(s: Script) -> None:
    resource = _weighted_kind(s)
    s.steps += [_creation(resource, *change) for change in s.choices(_changes(resource), k=12)]


def _metadata_steps(resource: Resource) -> list[Step]:
    document = _document(resource, "other")
    changes: list[Document] = [
        *({"name": name} for name in _NAMES), *({"generateName": name, "name": ""} for name in ("a-", "A", "a" * 70)),
        {"namespace": "other"}, {"generation": 7}, {"finalizers": ["plain"]},
        {"finalizers": ["orphan", "foregroundDeletion"]}, {"labels": {"a/b/c": "d"}}, {"labels": {"a": "-"}},
        {"annotations": {"a b": ""}},
        {"ownerReferences": [{"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": ""}]},
        {"deletionTimestamp": "$T-60", "creationTimestamp": "$T-60"},
    ]  # fmt: skip
    return [
        _creation(resource, f"metadata {change}", {**document, "metadata": {**document["metadata"], **change}})
        for change in changes
    ]


def names(s: Script) -> None:
    s.steps += s.sample(_metadata_steps(s.choice(KINDS)), 10)


def _requests(resource: Resource, target: str) -> list[Step]:
    kind, document, other = resource.kind, _document(resource, "one"), _document(resource, "other")
    labelled = {**document, "metadata": {**document["metadata"], "labels": {"a": "b"}}}
    return [
        _step(f"{kind} again", False, create=document),
        _step(f"{kind} missing", put=f"{kind}/{other['metadata']['name']}", **{"with": other}),
        _step(f"{kind} renamed", put=target, **{"with": other}),
        _step(f"{kind} unconditional", put=target, **{"with": labelled}),
        _step(f"{kind} unconditional", patch=target, **{"with": {"metadata": {"resourceVersion": "0"}}}),
        _step(f"{kind} stale", patch=target, **{"with": {"metadata": {"resourceVersion": "1"}}}),
        _step(f"{kind} uid", patch=target, **{"with": {"metadata": {"uid": "other"}}}),
        _step(f"{kind} unknown", patch=target, **{"with": {"unknown": 1}}),
        _step(f"{kind} test", patch=target, type="json", **{"with": [{"op": "test", "path": "/kind", "value": "A"}]}),
        _step(f"{kind} annotated", patch=target, **{"with": {"metadata": {"annotations": {"a": "b"}}}}),
        {**_step(f"{kind} applied", patch=target, type="apply", **{"with": labelled}), "query": _APPLY},
        {**_step(f"{kind} by field", get=kind), "query": "fieldSelector=spec.none%3Da"},
        _step(f"{kind} missing", False, get=f"{kind}/none"),
    ]  # fmt: skip


def _deletion(target: str) -> Step:
    return {**_step(target.partition("/")[0], delete=target), "query": "dryRun=All"}


def _status_metadata(target: str, metadata: Document) -> Step:
    return _step(f"{target.partition('/')[0]} metadata", patch=f"{target}/status", **{"with": {"metadata": metadata}})


def updates(s: Script) -> None:
    resource = s.one(_weighted_kind(s), s.choice(KINDS))
    target, s.steps = _existing(resource)
    s.steps += [_update(target, *change) for change in s.choices(_changes(resource) or [("", {})], k=6)]
    s.steps += [*s.sample(_requests(resource, target), 4), _step(resource.kind, False, get=target, table=True)]
    if s.chance(0.3):
        s.patch(target, {"metadata": {"finalizers": [HOLD]}})
    s.steps.append(_deletion(target))


def subresources(s: Script) -> None:
    resource = s.choice([r for r in KINDS if r.subresource("status")] + [resources.PODS] * 4)
    target, s.steps = _existing(resource)
    for change, status in s.choices(_status_changes(resource), k=8):
        s.steps.append(_update(f"{target}/status", change, {"status": status}))
    s.steps += [_update(f"{target}/status", *change) for change in s.choices(_changes(resource), k=1)]
    s.steps.append(_status_metadata(target, {key: value for key, value in _METADATA.items() if s.chance(0.6)}))
    if resource.subresource("scale"):
        s.steps += [
            _update(f"{target}/scale", f"scale to {n}", {"spec": {"replicas": n}}) for n in (s.one(3, -1), None)
        ]
        s.steps.append(_step(f"{resource.kind} scale", False, get=f"{target}/scale", table=s.chance()))
    if resource == resources.PODS:
        debug = {"name": s.one("debug", "c"), "image": "i"}
        debug |= s.some(
            0.3, targetContainerName=["c", "none"], ports=[[{"containerPort": 1}]], resources=[{"limits": {"cpu": "1"}}]
        )
        s.steps.append(
            _update(f"{target}/ephemeralcontainers", "ephemeral", {"spec": {"ephemeralContainers": [debug]}})
        )
        binding = {"metadata": {"name": "$NAME", **s.some(annotations=[{"a": "b"}], labels=[{"a": "b"}])}}
        for _ in range(2):
            to = {"name": s.one("shared", "shared", ""), **s.some(kind=["Node", "Pod"])}
            s.steps.append({"post": f"{target}/binding", "with": {**binding, "target": to}})


def sweep(kinds: list[str]) -> Iterator[Scenario]:
    """Instead of samples: every change of fields, names and statuses, the default roles, and discovery."""
    for resource in KINDS:
        if not kinds or resource.kind in kinds:
            changes = _changes(resource)
            for start in range(0, len(changes) or 1, 200):
                target, steps = _existing(resource)
                steps.append(_step(resource.kind, False, get=target, table=True))
                for change in changes[start : start + 200]:
                    steps += [_creation(resource, *change), _update(target, *change)]
                yield Scenario(f"sweep-{resource.kind}-{start}", steps)
            yield Scenario(f"sweep-{resource.kind}-names", _metadata_steps(resource))
            target, steps = _existing(resource)
            steps += _requests(resource, target)
            if resource.subresource("status"):
                steps += [_update(f"{target}/status", c, {"status": status}) for c, status in _status_changes(resource)]
                steps.append(_status_metadata(target, _METADATA))
            held = {"patch": target, "with": {"metadata": {"finalizers": [HOLD]}}}
            yield Scenario(f"sweep-{resource.kind}-updates", [*steps, _deletion(target), held, _deletion(target)])
    roles = sorted(o.document["metadata"]["name"] for o in default_objects() if o.resource.kind == "ClusterRole")
    shared = [name for name in roles if "kybern" not in name]
    yield Scenario("roles", [_step(f"role {name}", False, get=f"ClusterRole/{name}") for name in shared])
    paths = sorted({f"/apis/{r.api_version}" if r.group else "/api/v1" for r in KINDS})
    yield Scenario("discovery", [_step(f"discovery {path}", False, request=f"GET {path}") for path in paths])
