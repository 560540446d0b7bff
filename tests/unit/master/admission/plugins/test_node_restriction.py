"""The fields that a node may write, as in "What a node may do" of docs/security.md."""

from __future__ import annotations

import ipaddress
from dataclasses import replace
from typing import Any

import msgspec
import pytest
from cryptography import x509

from kybern.api.helpers.node_labels import is_restricted_label
from kybern.api.kinds.core.volumes import LOCAL_FINALIZER, VOLUME_IDENTITY
from kybern.api.records.record_json import encode
from kybern.api.records.replication import RECORD, Policy, Replication, Standing
from kybern.document import Document
from master.admission.plugins.node_restriction import NodeRestriction
from tests.unit.master.admission.plugins.csr import csr
from tests.unit.master.admission.plugins.pods import OTHER_POD, OWN_POD, mirror_pod
from tests.unit.master.lookups import KINDS, NODE, check, denial, lookup_of, stored

# The new object, the old one, and the denial.
Write = tuple[Document | None, Document | None, str]


def meta(**fields: object) -> Document:
    return {"metadata": fields}


def at(address: str) -> Document:
    return {"status": {"addresses": [{"type": "InternalIP", "address": address}]}}


def deleting(*finalizers: str) -> Document:
    return meta(deletionTimestamp="2026-01-01T00:00:00Z", finalizers=list(finalizers))


def mirror_with(**metadata: object) -> Document:
    pod = mirror_pod()
    return pod | meta(**pod["metadata"] | metadata)


def replicated(**changes: Any) -> Document:
    record = msgspec.structs.replace(Replication("/v", 1, "replicated", Policy(), "n1", "n2"), **changes)
    return meta(annotations={RECORD: encode(record)})


TAINTED = {"spec": {"taints": [{"key": "a"}]}}
RESERVED = meta(labels={"node-restriction.kubernetes.io/a": "b"})
OWNER = mirror_pod()["metadata"]["ownerReferences"][0]
ONLY_IDENTITY = 'node "n1" may only set the annotation'
WRITES: dict[str, list[Write]] = {
    "nodes": [
        (TAINTED, None, ""),
        (TAINTED, TAINTED, ""),
        ({}, TAINTED, "modify taints"),
        (meta(labels={"a": "b"}), {}, ""),
        (RESERVED, RESERVED, ""),
        (RESERVED, None, "modify labels"),
        ({}, RESERVED, "modify labels"),
        (meta(ownerReferences=[OWNER]), {}, "modify ownerReferences"),
        ({"spec": {"configSource": {"configMap": {}}}}, None, "modify configSource"),
        ({"spec": {"podCIDR": "10.0.0.0/8"}}, None, "modify podCIDR"),
        ({"spec": {"podCIDRs": ["10.0.0.0/8"]}}, {}, "modify podCIDRs"),
        (meta(annotations={"kybern.io/public-addresses": "192.0.2.9"}), {}, "modify kybern.io/public-addresses"),
        (at("192.0.2.1"), None, ""),
        (at("192.0.2.2"), {}, 'belongs to node "n2"'),
        (at("192.0.2.2"), at("192.0.2.2"), ""),
    ],
    "pods/status": [
        (OWN_POD, OTHER_POD, "spec.nodeName set to itself"),
        (OWN_POD | RESERVED, OWN_POD | RESERVED, ""),
        (OWN_POD, OWN_POD | RESERVED, "cannot update labels"),
        (OWN_POD | {"status": {"resourceClaimStatuses": [{}]}}, OWN_POD, "resource claim statuses"),
        (OWN_POD, OWN_POD | {"status": {"extendedResourceClaimStatus": {"a": "b"}}}, "resource claim statuses"),
    ],
    "pods": [
        (mirror_with(annotations={}), None, "can only create mirror pods"),
        *((mirror_with(ownerReferences=owners), None, "single controller owner") for owners in ([], [OWNER, OWNER])),
        *(
            (mirror_pod(owner), None, "single controller owner")
            for owner in ({"apiVersion": "a/v1"}, {"kind": "Pod"}, {"name": "n2"}, {"controller": False})
        ),
        (mirror_pod(volumes=[{"hostPath": {}}, {"projected": {"sources": [{"downwardAPI": {}}]}}]), None, ""),
        (mirror_pod(serviceAccountName="a"), None, "reference serviceaccounts"),
        *(
            (mirror_pod(volumes=[{kind: {}}]), None, "can not create pods that reference")
            for kind in ("secret", "configMap", "persistentVolumeClaim", "ephemeral", "csi", "glusterfs")
        ),
        *(
            (mirror_pod(volumes=[{"projected": {"sources": [{kind: {}}]}}]), None, f"reference {kind}")
            for kind in ("serviceAccountToken", "clusterTrustBundle", "podCertificate")
        ),
    ],
    "persistentvolumeclaims/status": [
        (meta(resourceVersion="2") | {"status": {"capacity": {"storage": "2Gi"}, "conditions": [{}]}}, {}, ""),
        ({"status": {"phase": "Lost"}}, {}, "update status.phase"),
        ({}, meta(finalizers=["a"]), "update metadata.finalizers"),
    ],
    "persistentvolumes": [
        (meta(annotations={VOLUME_IDENTITY: "a"}, resourceVersion="2"), {}, ""),
        ({}, meta(annotations={VOLUME_IDENTITY: "a"}), ONLY_IDENTITY),
        (meta(annotations={VOLUME_IDENTITY: "a", "b": "c"}), {}, ONLY_IDENTITY),
        (meta(labels={"a": "b"}), {}, ONLY_IDENTITY),
        (replicated(primary="n2", peer="n1", standing=Standing.CURRENT), replicated(), ""),
        (replicated(primary="n3"), replicated(primary="n3", retired=("n1",)), ""),
        (replicated(primary="n3", waiting=True), replicated(primary="n3", retired=("n1",)), ONLY_IDENTITY),
        (replicated(primary="n3", waiting=True), replicated(primary="n3"), ONLY_IDENTITY),
        (replicated(primary="n3", copies={"n3": "a"}), replicated(primary="n3", retired=("n1",)), ONLY_IDENTITY),
        *(
            (replicated(**change), replicated(), ONLY_IDENTITY)
            for change in ({"peer": "n3"}, {"folder": "/etc"}, {"blank": True}, {"retired": ("n3",)}, {"size": 2})
        ),
        (replicated(vacated=True), replicated(), ONLY_IDENTITY),
        *(
            (replicated(primary="n3", **change), replicated(primary="n3", retired=("n1",)), ONLY_IDENTITY)
            for change in ({"failed": True}, {"generations": (1, 0)})
        ),
        ({}, replicated(), ONLY_IDENTITY),
        ({"status": {"phase": "Released"}}, {}, ONLY_IDENTITY),
        ({}, None, ONLY_IDENTITY),
        (meta(finalizers=[LOCAL_FINALIZER]), meta(finalizers=[LOCAL_FINALIZER]), ""),
        ({}, meta(finalizers=[LOCAL_FINALIZER]), ONLY_IDENTITY),
        (deleting("a"), deleting("a", LOCAL_FINALIZER), ""),
        (deleting(), deleting("a", LOCAL_FINALIZER), ONLY_IDENTITY),
        (deleting(LOCAL_FINALIZER), deleting("a", LOCAL_FINALIZER), ONLY_IDENTITY),
    ],
}
NODES = stored(KINDS["nodes"], "n1", **at("192.0.2.1")), stored(KINDS["nodes"], "n2", **at("192.0.2.2"))


@pytest.mark.parametrize("path", WRITES)
async def test_node_restriction_field_by_field(path: str) -> None:
    async with lookup_of(*NODES) as (lookup, _):
        for new, old, expected in WRITES[path]:
            check(await denial(NodeRestriction(lookup), path, new, old, "n1", NODE), expected)
            check(await denial(NodeRestriction(lookup), path, new, old, "n1"), "")


async def test_a_node_may_report_a_shared_address_that_is_in_its_certificate() -> None:
    user = replace(NODE, certified_hosts=("192.0.2.2",))
    async with lookup_of(*NODES) as (lookup, _):
        check(await denial(NodeRestriction(lookup), "nodes", at("192.0.2.2"), {}, "n1", user), "")


@pytest.mark.parametrize("signer", ["kubernetes.io/kubelet-serving", "kubernetes.io/kube-apiserver-client-kubelet"])
async def test_a_node_csr_names_no_other_machine(signer: str) -> None:
    names = ("n2", "N2", "kubernetes", "kubernetes.default.svc", "*.default.svc")
    async with lookup_of(*NODES) as (lookup, _):
        for document, expected in (
            (csr(signer, NODE.name), ""),
            (csr(signer, NODE.name, host=x509.DNSName("n1")), ""),
            (csr(signer, NODE.name, host=x509.IPAddress(ipaddress.ip_address("192.0.2.1"))), ""),
            (csr(signer, NODE.name, host=x509.IPAddress(ipaddress.ip_address("192.0.2.2"))), 'to node "n2"'),
            (csr(signer, "system:node:n2"), "CN=system:node:n1"),
            *((csr(signer, NODE.name, host=x509.DNSName(name)), "cannot ask for a certificate") for name in names),
        ):
            check(await denial(NodeRestriction(lookup), "certificatesigningrequests", document, user=NODE), expected)


def test_labels_that_a_node_may_not_set() -> None:
    free = [
        "a", "kubernetes.io", "example.com/a", "notkubernetes.io/a", "kubernetes.io/hostname", "node.kubernetes.io/a",
        "a.kubelet.kubernetes.io/b",
    ]  # fmt: skip
    reserved = ["kubernetes.io/a", "k8s.io/a", "a.k8s.io/b", "node-role.kubernetes.io/a", "mynode.kubernetes.io/a"]
    assert [label for label in free + reserved if is_restricted_label(label)] == reserved
