"""Which namespaces a node treats as confined, and what those learn of a failed pull."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.api import errors, resources
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from node.agent import confinement
from node.images.failures import classified, joined, pull_error
from node.runtime.interface import ContainerRuntimeError


async def test_a_raised_level_is_noticed_and_holds_while_no_master_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    async def unavailable(*_: Any) -> bytes:
        raise errors.unavailable("no master answers")

    monkeypatch.setattr(confinement, "REFRESH_INTERVAL", 0.0)
    client = FakeClient(SystemClock())
    applies, answers = confinement.Confinement(client, SystemClock()).applies, []
    for level in ("privileged", "restricted"):
        labels = {"pod-security.kubernetes.io/enforce": level}
        client.put(resources.NAMESPACES, {"metadata": {"name": "a", "labels": labels}})
        answers.append(await applies("a"))
    monkeypatch.setattr(client, "get", unavailable)
    assert [*answers, await applies("a"), await applies("b")] == [False, True, True, None]


@pytest.mark.parametrize(
    ("said", "reason"),
    [
        ("manifest for r.org/app:1 not found: manifest unknown", "Missing"),
        ("manifest for r.org/access-denied:1 not found", "Missing"),
        ("unexpected status from HEAD request: 401 Unauthorized", "Denied"),
        ("dial tcp 192.0.2.1:443: connect: connection refused", "Unreachable"),
        ("received unexpected HTTP status: 503 Service Unavailable", "Unreachable"),
        ("toomanyrequests: You have reached your pull rate limit", "RateLimited"),
        ("error from registry: You have reached your unauthenticated pull rate limit.", "RateLimited"),
        ("error from registry: Rate exceeded", "RateLimited"),
        ("error from registry: Unauthenticated request.", "Denied"),
        ("error from registry: Your authorization token has expired.", "Denied"),
        ("http: server gave HTTP response to HTTPS client", "WithoutTLS"),
        ("no match for platform in manifest: not found", "PlatformMissing"),
        ("tls: failed to verify certificate: x509: certificate signed by unknown authority", "CAUntrusted"),
        ("x509: certificate has expired or is not yet valid", "CertificateInvalid"),
        ("x509: certificate is valid for other.org, not r.org", "CertificateInvalid"),
        ("error from registry: Quota exceeded for quota metric", "RateLimited"),
        ("failed to register layer: write /var/lib/docker/tmp/a: disk quota exceeded", "Other"),
        ("error parsing HTTP 400 response body", "Other"),
    ],
)
def test_a_failed_pull_has_its_cause_and_in_public_only_the_agents_words(said: str, reason: str) -> None:
    mirror = pull_error("mirror https://m.org: not found", "Missing")
    failure = joined([mirror, classified(ContainerRuntimeError(f'{said}: "s3cr3t"'))])
    assert (failure.public.startswith("mirror https://m.org: not found; "), "s3cr3t" in failure.public) == (True, False)
    assert failure.fault.reason == reason
