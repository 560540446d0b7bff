"""Which writes Pod Security admission checks, and what each mode does about a violation."""

from __future__ import annotations

import pytest

from kybern.api.helpers.pods.apparmor import ANNOTATION_PREFIX
from kybern.document import Document
from master import audit_annotations
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.plugins.pod_security import PodSecurity
from master.auth.rbac import RbacAuthorizer
from tests.unit.master.lookups import ALICE, KINDS, Stored, check, denial, lookup_of, stored, with_metadata

PREFIX = "pod-security.kubernetes.io/"


def namespace(labels: dict[str, str]) -> Stored:
    return with_metadata(stored(KINDS["namespaces"], "default"), labels={PREFIX + k: v for k, v in labels.items()})


def host_pod(metadata: Document | None = None, **spec: object) -> Document:
    return {"metadata": metadata or {}, "spec": {"hostPID": True, "containers": [{"image": "a"}], **spec}}


async def test_pod_security_checks_an_existing_pod_when_what_it_runs_changes() -> None:
    violates = 'violates PodSecurity "baseline:latest": host namespaces (hostPID=true)'
    async with lookup_of(namespace({"enforce": "baseline"})) as (lookup, _):
        for path, new, old, expected in (
            ("pods", host_pod(), None, violates),
            ("pods", host_pod({"labels": {"a": "b"}, "annotations": {"a": "b"}}), host_pod(), ""),
            ("pods", host_pod(containers=[{"image": "b"}]), host_pod(), violates),
            ("pods", host_pod({"annotations": {ANNOTATION_PREFIX + "a": "unconfined"}}), host_pod(), violates),
            ("pods/ephemeralcontainers", host_pod(ephemeralContainers=[{"image": "a"}]), host_pod(), violates),
        ):
            check(await denial(PodSecurity(lookup, RbacAuthorizer(lookup)), path, new, old), expected)


@pytest.mark.parametrize(("version", "expected"), [("v1.33", ""), ("v1.34", "lifecycle host"), ("latest", "host")])
async def test_pod_security_enforces_the_pinned_version(version: str, expected: str) -> None:
    pod = {"spec": {"containers": [{"livenessProbe": {"tcpSocket": {"host": "127.0.0.1"}}}]}}
    async with lookup_of(namespace({"enforce": "baseline", "enforce-version": version})) as (lookup, _):
        check(await denial(PodSecurity(lookup, RbacAuthorizer(lookup)), "pods", pod), expected)


@pytest.mark.parametrize(
    ("mode", "plural", "document", "warned", "audited"),
    [
        ("warn", "pods", host_pod(), True, False),
        ("audit", "pods", host_pod(), False, True),
        ("enforce", "deployments", {"spec": {"template": host_pod()}}, True, False),
    ],
)
async def test_pod_security_modes_that_admit(
    mode: str, plural: str, document: Document, warned: bool, audited: bool
) -> None:
    request = AdmissionRequest(ALICE, Operation.CREATE, KINDS[plural], "default", "x", document=document)
    annotations: dict[str, str] = {}
    async with lookup_of(namespace({mode: "baseline"})) as (lookup, _):
        with audit_annotations.collected(annotations):
            await PodSecurity(lookup, RbacAuthorizer(lookup)).admit(request)
    assert ("hostPID" in "".join(request.warnings)) is warned
    assert ("hostPID" in annotations.get(f"{PREFIX}audit-violations", "")) is audited
