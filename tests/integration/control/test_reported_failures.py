"""What a master accepts and does not carry out is a finding, for as long as that lasts."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.api import errors, resources
from kybern.api.kinds.admissionregistration import VALIDATING_BINDINGS, VALIDATING_POLICIES, VALIDATING_WEBHOOKS
from kybern.api.types.acme import AcmeTable, Attempts, HostState
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Delete, Put
from kybern.clock import SystemClock, run_virtual
from kybern.config.models import Audit
from kybern.document import Document
from kybern.findings import Finding, Next, Ref, Severity
from kybern.problems import PROBLEMS, Problems, problems
from kybern.reasons import AUDIT_LOG_FAILING
from kybern.tls import CertificateReloader
from master.apiserver.audit import AuditExchange, AuditLog
from master.apiserver.request_info import RequestInfo
from master.controllers.network.acme.findings import held_up
from master.controllers.workloads.cronjobs import CronJobController
from master.workers.pool import take_findings
from tests.integration.control.served import ServedClient, ServedWorld, serving
from tests.integration.store.serving import Certificates
from tests.unit.master.cluster import deployment
from tests.waiting import eventually

ADMIT = {"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"]}


@pytest.fixture(autouse=True)
def own_problems() -> Iterator[None]:
    def now() -> float:
        try:
            return asyncio.get_running_loop().time()
        except RuntimeError:
            return 0.0

    token = PROBLEMS.set(Problems(now))
    yield
    PROBLEMS.reset(token)


def reasons() -> list[str]:
    return [finding.reason for finding in problems().current()]


async def add_policy(world: ServedWorld, name: str, resource: str, expression: str, **spec: Any) -> None:
    spec |= {"matchConstraints": {"resourceRules": [{**ADMIT, "resources": [resource]}]}}
    spec |= {"validations": [{"expression": expression, "message": "not today"}]}
    await world.client.create(VALIDATING_POLICIES, {"metadata": {"name": name}, "spec": spec})
    binding = {"policyName": name, "validationActions": ["Deny"]}
    await world.client.create(VALIDATING_BINDINGS, {"metadata": {"name": name}, "spec": binding})
    await asyncio.sleep(1)


def test_a_reconcile_that_keeps_failing_is_a_finding_until_it_works_or_the_master_stops_leading() -> None:
    async def scenario() -> None:
        async with serving() as world:
            await add_policy(world, "no-accounts", "serviceaccounts", "request.namespace != 'shop'")
            async with world.reign("m1"):
                await world.client.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
                await world.until(lambda: reasons() == ["ReconcileFails"], within=55)
                assert "not today" in problems().current()[0].cause
            assert reasons() == []
            async with world.reign("m2"):
                await world.until(lambda: reasons() == ["ReconcileFails"])
                await world.client.delete(VALIDATING_BINDINGS, "no-accounts")
                await world.until(lambda: reasons() == [])

    run_virtual(scenario())


def test_a_refusal_that_an_event_explains_is_no_second_finding() -> None:
    async def scenario() -> None:
        async with serving() as world, world.reign("m1"):
            await add_policy(world, "no-pods", "pods", "false")
            await world.client.create(resources.DEPLOYMENTS, deployment(), "default")
            await asyncio.sleep(90)
            assert any(event["reason"] == "FailedCreate" for event in world.client.all(resources.EVENTS))
            assert reasons() == []

    run_virtual(scenario())


def test_a_refused_binding_is_in_the_pods_status() -> None:
    async def scenario() -> None:
        async with serving() as world, world.reign("m1"):
            await add_policy(world, "no-binding", "pods/binding", "false")
            await world.client.create(resources.DEPLOYMENTS, deployment(replicas=1), "default")
            await world.until(lambda: "not today" in str([pod.get("status") for pod in world.pods()]))

    run_virtual(scenario())


def test_a_controller_that_keeps_crashing_is_a_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    async def crash(self: CronJobController) -> None:
        raise KeyError("a secret")

    async def scenario() -> None:
        monkeypatch.setattr(CronJobController, "run", crash)
        async with serving() as world, world.reign("m1"):
            await world.until(lambda: reasons() == ["ControllerCrashing"])
            assert problems().current()[0].cause.endswith("an internal error (KeyError).")
            monkeypatch.undo()
            await world.until(lambda: reasons() == [])

    run_virtual(scenario())


def test_an_informer_that_cannot_list_is_a_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise errors.StatusError(403, "Forbidden", "no right")

    async def scenario() -> None:
        async with serving(nodes=0) as world:
            client = ServedClient(world.server)
            monkeypatch.setattr(client, "list", refuse)
            task = asyncio.create_task(Informer(client, kinds.SERVICES).run())
            await world.until(lambda: reasons() == ["CannotWatch"])
            monkeypatch.undo()
            await world.until(lambda: reasons() == [])
            task.cancel()
            await asyncio.wait([task])

    run_virtual(scenario())


def test_webhooks_and_policies_that_fail_open_are_findings_until_they_are_changed() -> None:
    async def scenario() -> None:
        async with serving(nodes=0) as world:
            webhook: Document = {
                "name": "check.example.org", "failurePolicy": "Ignore", "sideEffects": "None",
                "admissionReviewVersions": ["v1"], "rules": [{**ADMIT, "resources": ["configmaps"]}],
                "clientConfig": {"service": {"namespace": "default", "name": "absent"}},
            }  # fmt: skip
            await world.client.create(VALIDATING_WEBHOOKS, {"metadata": {"name": "hook"}, "webhooks": [webhook]})
            await add_policy(world, "rule", "configmaps", "object.data.absent == ''", failurePolicy="Ignore")
            await world.client.create(resources.CONFIG_MAPS, {"metadata": {"name": "c"}}, "default")
            assert {finding.object for finding in problems().current()} == {
                Ref("ValidatingWebhookConfiguration", "hook"),
                Ref("ValidatingAdmissionPolicy", "rule"),
            }
            await world.client.delete(VALIDATING_WEBHOOKS, "hook")
            await world.client.delete(VALIDATING_POLICIES, "rule")
            await world.until(lambda: reasons() == [], within=5)

    run_virtual(scenario())


def test_an_object_that_cannot_be_decrypted_is_one_finding() -> None:
    async def scenario() -> None:
        store, key = MemoryStore(), b"/registry/secrets/default/lost"
        async with serving(store=store) as world:
            await store.txn((), [Put(key, b"kybern:enc:aesgcm:old:...")])
            async with world.reign("m1"):
                await asyncio.sleep(60)
                assert reasons() == ["ObjectsUnreadable"]
                await store.txn((), [Delete(key)])
                await world.until(lambda: reasons() == [])

    run_virtual(scenario())


def test_an_audit_log_on_a_full_disk_is_a_finding(tmp_path: Path) -> None:
    policy, clock = tmp_path / "policy.yaml", SystemClock()
    policy.write_text("{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}")
    audit = AuditLog(Audit(policy=policy, log=Path("/dev/full")), clock)
    audit.write(RequestInfo("GET"), AuditExchange("/", [], "", clock.now()))
    try:
        (finding,) = eventually(problems().current)
    finally:
        audit.close()
    assert (finding.reason, "No space left" in finding.cause) == ("AuditLogFailing", True)


def test_certificate_files_that_cannot_be_loaded_are_a_finding(tmp_path: Path) -> None:
    certificates = Certificates(tmp_path)
    tls = certificates.master()
    reloader = CertificateReloader(tls, lambda: None)
    tls.cert.write_text("torn")
    reloader.get()
    assert reasons() == []
    reloader.get()
    assert reasons() == ["CertificateNotLoaded"]
    certificates.master()
    reloader.get()
    assert reasons() == []


def test_a_workers_findings_become_its_masters() -> None:
    finding = Finding(AUDIT_LOG_FAILING, "a + b - c.", Next("Look"))
    output = b"--+" + msgspec.json.encode([finding]) + b"\n++"
    rest = take_findings(output[:20])
    assert take_findings(rest + output[20:]) == b""
    assert problems().current() == [finding]


def test_failed_orders_are_one_finding_for_each_namespace_or_one_for_the_account() -> None:
    hosts = {"a.test": HostState(due=True), "b.test": HostState(due=True), "c.test": HostState(issued=True, due=True)}
    namespaces = {"a.test": ["shop"], "b.test": ["shop"], "c.test": ["blog"]}
    orders = dict.fromkeys(hosts, Attempts(error="no route"))
    shop, blog = held_up(AcmeTable(hosts, orders=orders), namespaces)
    assert (shop.cause, shop.severity) == (
        "No certificate is issued for a.test and 1 more: no route.",
        Severity.CRITICAL,
    )
    assert (blog.object, blog.severity) == (Ref("Controller", "acme", "blog"), Severity.WARNING)
    (account,) = held_up(AcmeTable(hosts, account=Attempts(error="refused")), namespaces)
    assert account.reason == "AcmeAccountFails"
