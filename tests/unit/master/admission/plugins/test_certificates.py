"""Who may ask for, approve and sign a certificate, and in whose name the request is stored."""

from __future__ import annotations

import pytest

from kybern.clock import SystemClock
from kybern.document import Document
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.plugins.certificates import CertificateAdmission
from master.interface import User
from tests.unit.master.admission.plugins.csr import csr
from tests.unit.master.lookups import ALICE, KINDS, check, denial, granted, lookup_of, policy_rule

REQUESTS = "certificatesigningrequests"
CLIENT = "kubernetes.io/kube-apiserver-client"
THEN = "2026-01-01T00:00:00Z"
APPROVED = {"type": "Approved", "status": "True", "lastUpdateTime": THEN, "lastTransitionTime": THEN}
DECIDED = {"conditions": [APPROVED]}
ISSUED = {**DECIDED, "certificate": "eA=="}


@pytest.mark.parametrize(
    ("user", "expected"),
    [
        (ALICE, {"username": "alice"}),
        (
            User("bob", ("dev",), "1", (("a", ("b",)),)),
            {"username": "bob", "groups": ["dev"], "uid": "1", "extra": {"a": ["b"]}},
        ),
    ],
)
async def test_csr_names_its_real_requester(user: User, expected: Document) -> None:
    document = {"spec": {"username": "root", "groups": ["system:masters"], "uid": "0", "extra": {"x": ["y"]}}}
    async with lookup_of() as (_, authorizer):
        request = AdmissionRequest(user, Operation.CREATE, KINDS[REQUESTS], "", "r", document=document)
        await CertificateAdmission(authorizer, SystemClock()).admit(request)
    assert document["spec"] == expected


async def test_csr_for_a_client_cannot_name_an_administrator_or_a_master() -> None:
    async with lookup_of() as (_, authorizer):
        for document, expected in (
            (csr(CLIENT, "bob"), ""),
            (csr(CLIENT, "bob", "system:masters"), "system:masters group is not allowed"),
            (csr(CLIENT, "bob", "kybern:masters"), "group is not allowed"),
            (csr(CLIENT, "system:kybern:master:m1"), "a master's name is not allowed"),
            (csr("example.com/a", "bob", "system:masters"), ""),
        ):
            check(await denial(CertificateAdmission(authorizer, SystemClock()), REQUESTS, document), expected)


@pytest.mark.parametrize(
    ("right", "may_approve", "may_sign"),
    [
        ("approve example.com/a/b", True, False),
        ("approve example.com/*", True, False),
        ("sign example.com/a/b", False, True),
        ("sign example.com/*", False, True),
        ("approve example.com/c", False, False),
        ("approve example.com/a/*", False, False),
        ("sign example.org/*", False, False),
    ],
)
async def test_signer_rights_by_name_and_wildcard(right: str, may_approve: bool, may_sign: bool) -> None:
    verb, name = right.split()
    async with lookup_of(*granted(policy_rule(verb, "certificates.k8s.io", "signers", name))) as (_, authorizer):
        plugin, spec = CertificateAdmission(authorizer, SystemClock()), {"signerName": "example.com/a/b"}
        failed = {"conditions": [APPROVED, {"type": "Failed", "status": "True"}]}
        cannot_sign = "" if may_sign else "not permitted to sign"
        for subresource, old, new, expected in (
            ("approval", {}, DECIDED, "" if may_approve else "not permitted to approve"),
            ("status", DECIDED, ISSUED, cannot_sign),
            ("status", DECIDED, failed, cannot_sign),
            ("status", ISSUED, ISSUED, ""),
            ("status", {}, DECIDED, 'may not add a condition of type "Approved"'),
            ("status", DECIDED, {"conditions": [APPROVED, {"type": "Denied"}]}, 'condition of type "Denied"'),
        ):
            # The stored signer counts, not the one that the writer sends.
            sent = {"spec": {"signerName": name}, "status": new}
            check(await denial(plugin, f"{REQUESTS}/{subresource}", sent, {"spec": spec, "status": old}), expected)


@pytest.mark.parametrize(
    ("subresource", "old", "new"),
    [
        ("approval", DECIDED, ISSUED),
        ("approval", ISSUED, DECIDED),
        ("status", DECIDED, {"conditions": [APPROVED | {"status": "False"}]}),
    ],
)
async def test_an_approver_changes_no_certificate_and_a_signer_no_decision(
    subresource: str, old: Document, new: Document
) -> None:
    document = {"status": dict(new)}
    async with lookup_of() as (_, authorizer):
        request = AdmissionRequest(
            ALICE, Operation.UPDATE, KINDS[REQUESTS], "", "r", subresource, document, {"status": old}
        )
        await CertificateAdmission(authorizer, SystemClock()).admit(request)
    assert document["status"] == old
