"""Findings whose cause lies outside the workload: a registry, a refusal, a budget, a clock."""

from __future__ import annotations

import asyncio
from datetime import timedelta

from kybern import reasons
from kybern.api import errors, resources
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.limits import RESOURCE_QUOTAS
from kybern.api.kinds.policy import POD_DISRUPTION_BUDGETS
from kybern.clock import rfc3339
from kybern.explain import control_plane
from kybern.findings import REGISTRY, STORE, Finding, Next, Ref, Severity
from master.alerts.model import key_of
from tests.integration.control.findings import TENANT, WEB, checked, job_spec
from tests.integration.control.served import serving
from tests.unit.master.cluster import NAMESPACE, deployment
from tests.virtual_time import virtual


@virtual
async def test_a_registry_that_is_down_is_one_cause_however_many_namespaces_it_hits():
    async with checked() as cluster:
        cluster.world.agents.waits["away"] = {"reason": "ErrImagePull", "message": "connection refused"}
        await cluster.let_tenant_view()
        await cluster.deploy(image="away")
        await asyncio.sleep(25)
        (first,) = await cluster.monitor.findings()
        assert first.object == Ref(REGISTRY, "docker.io", NAMESPACE)

        await cluster.deploy("other", 1, "away", "kube-public")
        await asyncio.sleep(25)
        (both,) = await cluster.monitor.findings()
        assert (both.object, key_of(both)) == (Ref(REGISTRY, "docker.io"), key_of(first))
        assert set(both.affected) == {WEB, Ref("Deployment", "other", "kube-public")}
        assert (await cluster.monitor.report(TENANT)).findings == (first,)


@virtual
async def test_a_refusal_ends_soon_after_its_cause_however_long_it_has_lasted():
    async with checked() as cluster:
        for name in ("a", "b", "c", "d"):
            document = deployment(name, 1)
            document["spec"]["template"]["spec"]["serviceAccountName"] = "late"
            await cluster.client.create(resources.DEPLOYMENTS, document, NAMESPACE)
        await asyncio.sleep(200)
        assert "ServiceAccountMissing" in (await cluster.found())[0]
        await cluster.client.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "late"}}, NAMESPACE)
        await asyncio.sleep(14)
        assert await cluster.found() == []


@virtual
async def test_a_budget_that_never_lets_a_cordoned_node_be_drained():
    async with checked() as cluster:
        client = cluster.client
        await cluster.deploy(replicas=2)
        spec = {"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}}
        await client.create(POD_DISRUPTION_BUDGETS, {"metadata": {"name": "web"}, "spec": spec}, NAMESPACE)
        assert await cluster.watch(24) == {()}
        node = cluster.world.pods(app="web")[0]["spec"]["nodeName"]
        await client.patch(resources.NODES, node, {"spec": {"unschedulable": True}})
        assert await cluster.watch(8) == {("BudgetHolds poddisruptionbudget/web",)}
        await client.patch(POD_DISRUPTION_BUDGETS, "web", {"spec": {"minAvailable": 1}}, NAMESPACE)
        assert await cluster.watch(8) == {()}


@virtual
async def test_a_job_that_started_in_the_future_still_has_a_deadline():
    async with serving() as world:
        spec = job_spec("v1") | {"activeDeadlineSeconds": 30}
        await world.client.create(JOBS, {"metadata": {"name": "slow"}, "spec": spec}, NAMESPACE)
        status = {"status": {"startTime": rfc3339(world.clock.now() + timedelta(days=1))}}
        await world.client.patch(JOBS, "slow", status, NAMESPACE, subresource="status")
        async with world.reign("m1"):
            await asyncio.sleep(20)
            assert "DeadlineExceeded" not in str(world.client.all(JOBS))
            await world.until(lambda: "DeadlineExceeded" in str(world.client.all(JOBS)), within=20)


@virtual
async def test_what_a_full_store_holds_up_is_part_of_its_finding(monkeypatch):
    async with checked() as cluster:
        handlers = cluster.world.server.handlers
        create = handlers.create

        async def at_the_quota(user, target, *arguments, **named):
            if target.resource in (resources.PODS, resources.EVENTS):
                raise errors.internal("there is no room")
            return await create(user, target, *arguments, **named)

        monkeypatch.setattr(handlers, "create", at_the_quota)
        full = Finding(reasons.STORE_FULL, "It is full.", Next("Delete something"), STORE)
        monkeypatch.setattr(control_plane, "findings", lambda *_: [full])
        await cluster.deploy()
        await cluster.client.create(JOBS, {"metadata": {"name": "job"}, "spec": job_spec("v1")}, NAMESPACE)
        await asyncio.sleep(25)
        (finding,) = await cluster.monitor.findings()
        assert (finding.key, finding.affected) == (full.key, (WEB,))
        first = (await cluster.why(resources.DEPLOYMENTS, "web")).finding
        assert first is not None
        assert first.next.command == "kybern status"
        # Only an event would tell of a Job's refusal.
        assert (await cluster.why(JOBS, "job")).finding == full


@virtual
async def test_why_agrees_with_the_findings_about_a_quota_and_a_pull_secret():
    async with checked() as cluster:
        document = deployment(replicas=1)
        document["spec"]["template"]["spec"]["imagePullSecrets"] = [{"name": "login"}]
        await cluster.client.create(resources.DEPLOYMENTS, document, NAMESPACE)
        await asyncio.sleep(5)
        about = Ref("Secret", "login", NAMESPACE)
        unusable = Finding(
            reasons.PULL_SECRET_UNUSABLE, "It is opaque.", Next("Look"), about, severity=Severity.WARNING
        )
        await cluster.publish(cluster.world.pods(app="web")[0]["spec"]["nodeName"], unusable)
        quota = {"metadata": {"name": "small"}, "spec": {"hard": {"pods": "1"}}}
        await cluster.client.create(RESOURCE_QUOTAS, quota, NAMESPACE)
        await asyncio.sleep(2)
        await cluster.deploy("second", 1)
        await asyncio.sleep(25)
        explained = await cluster.why(RESOURCE_QUOTAS, "small"), await cluster.why(resources.DEPLOYMENTS, "web")
        assert [one.finding and one.finding.reason for one in explained] == ["QuotaExceeded", "PullSecretUnusable"]


@virtual
async def test_a_cron_job_whose_failed_runs_are_deleted_fails_until_a_run_succeeds():
    def template(image):
        return {"jobTemplate": {"spec": job_spec(image) | {"ttlSecondsAfterFinished": 10}}}

    async with checked() as cluster:
        cron = {"metadata": {"name": "tick"}, "spec": {"schedule": "* * * * *", **template("dies")}}
        await cluster.client.create(CRON_JOBS, cron, NAMESPACE)
        await asyncio.sleep(120)
        assert all("RunFailed cronjob/tick" in found for found in await cluster.watch(80))
        assert (await cluster.why(CRON_JOBS, "tick")).state == "Broken"
        await cluster.client.patch(CRON_JOBS, "tick", {"spec": template("ends")}, NAMESPACE)
        await asyncio.sleep(90)
        assert await cluster.found() == []
