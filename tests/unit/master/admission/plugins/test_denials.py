"""The writes that the built-in admission plugins deny, each beside a similar one that they admit."""

from __future__ import annotations

import pytest

from kybern.api.records.record_json import encode
from kybern.api.records.replication import RECORD, Policy, Replication
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.plugins.default_classes import DefaultClasses, PriorityAdmission, RuntimeClassAdmission
from master.admission.plugins.limit_ranger import LimitRanger
from master.admission.plugins.node_restriction import NodeRestriction
from master.admission.plugins.pod_certificates import PodCertificates
from master.admission.plugins.pod_security import PodSecurity
from master.admission.plugins.rbac_escalation import RbacEscalationCheck
from master.admission.plugins.resource_quota import ResourceQuotaAdmission
from master.auth.rbac import RbacAuthorizer
from tests.unit.master.admission.plugins.pods import OTHER_POD, OWN_POD, mirror_pod
from tests.unit.master.lookups import ALICE, KINDS, NODE, check, denial, lookup_of, stored


def container(request: str | None, limit: str | None) -> Document:
    return {"resources": {key: {"cpu": cpu} for key, cpu in (("requests", request), ("limits", limit)) if cpu}}


def claim(size: str, storage_class: str = "") -> Document:
    return {"metadata": {}, "spec": {"storageClassName": storage_class, "resources": {"requests": {"storage": size}}}}


@pytest.mark.parametrize("field", ["containers", "initContainers"])
@pytest.mark.parametrize(
    ("cpu_request", "cpu_limit", "expected"),
    [
        ("1", "2", ""),
        (None, "2", "No request is specified"),
        ("500m", "1", "minimum cpu usage per Container is 1, but request is 500m"),
        ("1", None, "No limit is specified"),
        ("4", "5", "maximum cpu usage per Container is 4, but limit is 5"),
        ("1", "3", "but provided ratio is 3"),
    ],
)
async def test_limit_ranger_checks_containers(
    field: str, cpu_request: str | None, cpu_limit: str | None, expected: str
) -> None:
    item = {"type": "Container", "min": {"cpu": "1"}, "max": {"cpu": "4"}, "maxLimitRequestRatio": {"cpu": "2"}}
    pod = {"spec": {"containers": [container("1", "1")], field: [container(cpu_request, cpu_limit)]}}
    async with lookup_of(stored(KINDS["limitranges"], "l", spec={"limits": [item]})) as (lookup, _):
        check(await denial(LimitRanger(lookup), "pods", pod), expected)


async def test_limit_ranger_checks_whole_pods_and_claims() -> None:
    items = [{"type": "Pod", "max": {"cpu": "2"}}, {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}]
    async with lookup_of(stored(KINDS["limitranges"], "l", spec={"limits": items})) as (lookup, _):
        plugin, one_cpu = LimitRanger(lookup), container("1", "1")
        check(await denial(plugin, "pods", {"spec": {"containers": [one_cpu] * 2}}), "")
        check(await denial(plugin, "pods", {"spec": {"containers": [one_cpu] * 3}}), "per Pod is 2, but limit is 3")
        check(await denial(plugin, "persistentvolumeclaims", claim("1Gi")), "")
        check(await denial(plugin, "persistentvolumeclaims", claim("2Gi")), "but request is 2Gi")
        check(await denial(plugin, "configmaps", {}), "")


async def test_priority_runtime_and_storage_classes() -> None:
    record = encode(Replication("/v", 1, "elastic", Policy(), "n1"))
    async with lookup_of(
        stored(KINDS["runtimeclasses"], "vm", scheduling={"nodeSelector": {"vm": "yes"}}),
        stored(KINDS["storageclasses"], "elastic", allowVolumeExpansion=True),
        stored(KINDS["storageclasses"], "fixed"),
        stored(
            KINDS["persistentvolumes"], "converted", metadata={"name": "converted", "annotations": {RECORD: record}}
        ),
    ) as (lookup, _):
        priority, runtime, storage = PriorityAdmission(lookup), RuntimeClassAdmission(lookup), DefaultClasses(lookup)
        check(await denial(priority, "pods", {"spec": {"priorityClassName": "system-node-critical"}}), "")
        check(await denial(priority, "pods", {"spec": {"priorityClassName": "none"}}), "no PriorityClass")
        check(await denial(priority, "pods", {"spec": {"priority": 7}}), "must not be provided")
        check(await denial(runtime, "pods", {"spec": {"runtimeClassName": "none"}}), "not found")
        for value, expected in (("yes", ""), ("no", "conflict")):
            pod = {"spec": {"runtimeClassName": "vm", "nodeSelector": {"vm": value}}}
            check(await denial(runtime, "pods", pod), expected)
        for name, expected in (("elastic", ""), ("fixed", "support resize"), ("none", "support resize")):
            bound = {**claim("1Gi", name), "status": {"phase": "Bound"}}
            check(await denial(storage, "persistentvolumeclaims", claim("2Gi", name), bound), expected)
            check(await denial(storage, "persistentvolumeclaims", claim("1Gi", name), claim("1Gi", name)), "")
        small, large = claim("1Gi", "fixed") | {"status": {"phase": "Bound"}}, claim("2Gi", "fixed")
        small["spec"]["volumeName"] = large["spec"]["volumeName"] = "converted"
        check(await denial(storage, "persistentvolumeclaims", large, small), "")


@pytest.mark.parametrize(
    ("path", "name", "new", "old", "expected"),
    [
        ("nodes", "n1", None, {}, ""),
        ("nodes", "n2", {}, None, 'not allowed to modify node "n2"'),
        ("csinodes", "n1", {}, None, ""),
        ("csinodes", "n2", {}, None, "CSINode with the same name"),
        ("leases", "n1", {}, None, "node lease"),
        ("pods", "p", None, OWN_POD, ""),
        ("pods", "p", None, OTHER_POD, "spec.nodeName set to itself"),
        ("pods", "p", OWN_POD, OWN_POD, "only update the status"),
        ("pods/status", "p", OWN_POD, OWN_POD, ""),
        ("pods/status", "p", {**OWN_POD, "metadata": {"labels": {"a": "b"}}}, OWN_POD, "cannot update labels"),
        ("pods", "p", mirror_pod(), None, ""),
        ("pods", "p", mirror_pod(nodeName="n2"), None, "spec.nodeName set to itself"),
        ("pods", "p", mirror_pod(serviceAccount="a"), None, "reference serviceaccounts"),
        ("pods", "p", mirror_pod(resourceClaims=[{}]), None, "reference resourceclaims"),
        ("pods", "p", mirror_pod({"blockOwnerDeletion": True}), None, "blockOwnerDeletion"),
        ("pods", "p", mirror_pod({"uid": "old"}), None, "uid in the owner reference"),
        ("persistentvolumeclaims", "c", {}, {}, "only update the status"),
        ("persistentvolumes", "v", {}, {}, ""),
        ("persistentvolumes", "v", {"spec": {"storageClassName": "a"}}, {}, "may only set the annotation"),
        ("persistentvolumes", "v", {}, {"metadata": {"finalizers": ["a"]}}, "may only set the annotation"),
        ("persistentvolumes", "v", None, {}, "may only set the annotation"),
        ("certificatesigningrequests", "r", {"spec": {"signerName": "example.com/a"}}, None, ""),
        (
            "certificatesigningrequests",
            "r",
            {"spec": {"signerName": "kubernetes.io/kubelet-serving", "request": "eA=="}},
            None,
            "unable to parse",
        ),
    ],
)
async def test_node_restriction(
    path: str, name: str, new: Document | None, old: Document | None, expected: str
) -> None:
    async with lookup_of(stored(KINDS["nodes"], "n1")) as (lookup, _):
        check(await denial(NodeRestriction(lookup), path, new, old, name, NODE), expected)


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, ""),
        ({"podUID": "old"}, "name no Pod"),
        ({"nodeName": "n2", "nodeUID": "uid-n2"}, "for its own pods"),
        ({"podName": "mirror", "podUID": "uid-mirror"}, "mirror pods"),
        ({"serviceAccountName": "b", "serviceAccountUID": "uid-b"}, "not that of the pod"),
        ({"signerName": "example.com/b"}, "no podCertificate volume"),
    ],
)
async def test_pod_certificate_requests_of_a_node(changes: Document, expected: str) -> None:
    volume = {"projected": {"sources": [{"podCertificate": {"signerName": "example.com/a"}}]}}
    pod_spec = {"nodeName": "n1", "serviceAccountName": "a", "volumes": [volume]}
    mirror = stored(KINDS["pods"], "mirror", spec=pod_spec)
    mirror[1]["metadata"]["annotations"] = mirror_pod()["metadata"]["annotations"]
    spec = {"signerName": "example.com/a"}
    for field, name in (("pod", "p"), ("serviceAccount", "a"), ("node", "n1")):
        spec |= {f"{field}Name": name, f"{field}UID": f"uid-{name}"}
    request = {"metadata": {"namespace": "default"}, "spec": spec | changes}
    async with lookup_of(
        stored(KINDS["pods"], "p", spec=pod_spec),
        mirror,
        *(stored(KINDS["nodes"], name) for name in ("n1", "n2")),
        *(stored(KINDS["serviceaccounts"], name) for name in ("a", "b")),
    ) as (lookup, authorizer):
        check(await denial(PodCertificates(lookup, authorizer), "podcertificaterequests", request, user=NODE), expected)


def binding(role: str, *users: str) -> Document:
    subjects = [{"kind": "User", "name": user} for user in users]
    return {"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": subjects}


async def test_privilege_escalation_through_roles_and_bindings() -> None:
    read_secrets = {"rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}]}
    lift = {
        "verbs": ["bind", "escalate"],
        "apiGroups": ["rbac.authorization.k8s.io"],
        "resources": ["clusterroles"],
        "resourceNames": ["lifted"],
    }
    async with lookup_of(
        stored(KINDS["clusterroles"], "secrets", **read_secrets),
        stored(KINDS["clusterroles"], "lifted", **read_secrets),
        stored(KINDS["clusterroles"], "lift", rules=[lift]),
        stored(KINDS["clusterrolebindings"], "lift", **binding("lift", "alice")),
    ) as (_, authorizer):
        plugin, not_held = RbacEscalationCheck(authorizer), "not currently held"
        aggregated: Document = {"aggregationRule": {"clusterRoleSelectors": [{}]}}
        check(await denial(plugin, "clusterroles", read_secrets), not_held)
        check(await denial(plugin, "clusterroles", aggregated), not_held)
        check(await denial(plugin, "clusterroles", read_secrets, name="lifted"), "")
        check(await denial(plugin, "clusterroles", read_secrets, read_secrets), "")
        bob, both = binding("secrets", "bob"), binding("secrets", "bob", "eve")
        check(await denial(plugin, "clusterrolebindings", both, bob), not_held)
        check(await denial(plugin, "clusterrolebindings", bob, both), "")
        check(await denial(plugin, "clusterrolebindings", binding("lifted", "bob")), "")
        check(await denial(plugin, "clusterrolebindings", binding("none", "bob")), "not found")


async def test_resource_quota_ignores_other_scopes_and_charges_no_dry_run() -> None:
    async with lookup_of(
        stored(KINDS["resourcequotas"], "scoped", spec={"hard": {"pods": "0"}, "scopes": ["Terminating"]}),
        stored(KINDS["resourcequotas"], "all", spec={"hard": {"pods": "1"}}),
    ) as (lookup, _):
        plugin = ResourceQuotaAdmission(lookup, lookup._storage)
        pod: Document = {"metadata": {}, "spec": {"containers": []}}
        await plugin.admit(
            AdmissionRequest(ALICE, Operation.CREATE, KINDS["pods"], "default", "x", document=pod, dry_run=True)
        )
        check(await denial(plugin, "pods", pod), "")
        check(await denial(plugin, "pods", pod), "exceeded quota: all")


async def test_pod_security_needs_a_namespace_and_valid_labels() -> None:
    async with lookup_of() as (lookup, _):
        check(await denial(PodSecurity(lookup, RbacAuthorizer(lookup)), "pods", {"metadata": {}}), "not found")
        for version, expected in (("v1.30", ""), ("1.30", 'must be "latest"')):
            namespace = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce-version": version}}}
            check(await denial(PodSecurity(lookup, RbacAuthorizer(lookup)), "namespaces", namespace), expected)
