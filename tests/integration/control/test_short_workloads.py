"""A workload that stays short of ready pods has one finding, whatever the cause; one that advances has none."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from kybern import reasons
from kybern.api import resources
from kybern.api.kinds.apps import DAEMON_SETS, STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.types import Pod
from kybern.api.types.base import decode
from kybern.client.events import WARNING, EventRecorder
from kybern.clock import rfc3339
from kybern.findings import Finding, Next, Severity
from master.explain.kinds import backups
from master.health import suspects
from node.agent.admission import Rejection
from tests.background import background
from tests.integration.control.findings import WEB, Checked, checked, job_spec
from tests.unit.master.cluster import NAMESPACE, deployment, image_patch
from tests.virtual_time import virtual

KINDS = [resources.DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, resources.REPLICA_SETS, REPLICATION_CONTROLLERS]


@contextlib.asynccontextmanager
async def with_stuck_images() -> AsyncIterator[Checked]:
    """Pods with the image `stuck` never start, and nothing says why. The nodes reject those with `unfit`."""
    async with checked() as cluster:
        agents, sync = cluster.world.agents, cluster.world.agents._sync_pod
        agents.waits["stuck"] = {"reason": "ContainerCreating"}

        async def reject_unfit(pod: Pod) -> None:
            if pod.spec.containers[0].image != "unfit" or pod.deleting:
                await sync(pod)
            elif not pod.finished:
                status = Rejection("SysctlForbidden", "forbidden sysctl").status(cluster.world.clock.now())
                await cluster.client.patch(
                    resources.PODS, pod.name, {"status": status}, NAMESPACE, subresource="status"
                )

        agents._sync_pod = reject_unfit  # type: ignore[method-assign]
        yield cluster


async def create(cluster: Checked, kind: resources.Resource, image: str, replicas: int = 1, **spec: Any) -> None:
    document = deployment("web", replicas, image, **spec)
    if kind == DAEMON_SETS:
        del document["spec"]["replicas"]
    if kind == REPLICATION_CONTROLLERS:
        document["spec"]["selector"] = {"app": "web"}
    await cluster.client.create(kind, document, NAMESPACE)


async def created_pods(cluster: Checked, seconds: int) -> int:
    uids = set()
    for _ in range(2 * seconds):
        uids |= {pod["metadata"]["uid"] for pod in cluster.world.pods(app="web")}
        await asyncio.sleep(0.5)
    return len(uids)


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.plural)
@pytest.mark.parametrize(("image", "reason"), [("unfit", "SysctlForbidden"), ("stuck", "Overdue")])
@virtual
async def test_a_workload_without_ready_pods_has_one_lasting_finding_at_the_first_look(kind, image, reason):
    async with with_stuck_images() as cluster:
        await create(cluster, kind, image)
        await asyncio.sleep(80)
        assert [finding.severity for finding in await cluster.monitor.findings()] == [Severity.CRITICAL]
        assert await cluster.watch(100) == {(f"{reason} {kind.kind.lower()}/web",)}


@virtual
async def test_an_unknown_cause_is_called_so_with_the_last_error_and_no_warning_stands_for_it():
    async with with_stuck_images() as cluster:
        await cluster.deploy(replicas=1, image="stuck")
        await asyncio.sleep(5)
        events = EventRecorder(cluster.client, "kubelet", cluster.world.clock)
        async with background(events.run()):
            (entry,) = cluster.world.server.cacher.of(resources.PODS).entries.values()
            events.record(decode(entry.raw, Pod), "Odd", "the moon is wrong", type=WARNING)
            await cluster.publish("n1", Finding(reasons.LOG_FLOOD, "Much.", Next("Less"), WEB, (), Severity.WARNING))
            await asyncio.sleep(75)
        assert await cluster.found() == ["Overdue deployment/web", "LogFlood deployment/web"]
        cause = (await cluster.monitor.findings())[0].cause
        assert "no cause is known" in cause
        assert "the moon is wrong" in cause


@virtual
async def test_a_stuck_rollout_is_a_warning_while_the_old_pods_serve():
    async with with_stuck_images() as cluster:
        await cluster.deploy()
        await asyncio.sleep(100)
        await cluster.client.patch(resources.DEPLOYMENTS, "web", image_patch("stuck"), NAMESPACE)
        assert await cluster.watch(48) == {()}
        await asyncio.sleep(30)
        assert [(f.key, f.severity) for f in await cluster.monitor.findings()] == [(("Overdue", WEB), Severity.WARNING)]


@virtual
async def test_pods_that_are_replaced_before_they_are_ready_do_not_hide_the_outage():
    async with with_stuck_images() as cluster:
        await cluster.deploy(replicas=1, image="stuck")
        for _ in range(10):
            seen = await cluster.watch(8)
            for pod in cluster.world.pods(app="web"):
                await cluster.client.delete(resources.PODS, pod["metadata"]["name"], NAMESPACE)
        assert seen == {("Overdue deployment/web",)}


@pytest.mark.parametrize(
    ("kind", "spec"),
    [
        (STATEFUL_SETS, {"minReadySeconds": 100}),
        (resources.DEPLOYMENTS, {"strategy": {"type": "Recreate"}}),
        (resources.DEPLOYMENTS, {}),
        (DAEMON_SETS, {}),
    ],
)
@virtual
async def test_a_slow_rollout_that_advances_is_no_finding(kind, spec):
    async with with_stuck_images() as cluster:
        cluster.world.agents.start, cluster.world.agents.stop = 25, 70
        await create(cluster, kind, "v1", 2, **spec)
        seen = await cluster.watch(160)
        await cluster.client.patch(kind, "web", image_patch("v2"), NAMESPACE)
        assert seen | await cluster.watch(240) == {()}


@virtual
async def test_rejected_pods_of_the_past_are_no_fault_of_a_workload_that_has_its_pods():
    async with with_stuck_images() as cluster:
        await create(cluster, resources.REPLICA_SETS, "unfit")
        await asyncio.sleep(30)
        await cluster.client.patch(resources.REPLICA_SETS, "web", image_patch("v1"), NAMESPACE)
        await asyncio.sleep(60)
        assert await cluster.found() == []
        assert (await cluster.why(resources.REPLICA_SETS, "web")).state == "Fine"


@pytest.mark.parametrize(
    "kind", [resources.DEPLOYMENTS, STATEFUL_SETS, REPLICATION_CONTROLLERS], ids=lambda kind: kind.plural
)
@virtual
async def test_the_replacements_of_rejected_pods_back_off(kind):
    async with with_stuck_images() as cluster:
        await create(cluster, kind, "unfit")
        assert 4 <= await created_pods(cluster, 200) <= 8


@virtual
async def test_a_workload_whose_volume_is_being_restored_waits_on_purpose(monkeypatch):
    monkeypatch.setattr(backups, "in_progress", lambda claim: "is being restored")
    async with with_stuck_images() as cluster:
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
        await cluster.client.create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "data"}, "spec": claim}, NAMESPACE)
        document = deployment("web", 1, "stuck")
        document["spec"]["template"]["spec"]["volumes"] = [
            {"name": "v", "persistentVolumeClaim": {"claimName": "data"}}
        ]
        await cluster.client.create(resources.DEPLOYMENTS, document, NAMESPACE)
        await asyncio.sleep(80)
        assert await cluster.found() == []


@virtual
async def test_a_scheduling_gate_that_nobody_lifts_is_named():
    async with checked() as cluster:
        document = deployment("web", 1, "app")
        document["spec"]["template"]["spec"]["schedulingGates"] = [{"name": "approval"}]
        await cluster.client.create(resources.DEPLOYMENTS, document, NAMESPACE)
        await asyncio.sleep(80)
        [finding] = await cluster.monitor.findings()
        assert (finding.reason, finding.object) == (reasons.OVERDUE, WEB)
        assert "approval" in finding.cause


@virtual
async def test_a_job_at_a_scheduling_gate_is_named():
    async with checked() as cluster:
        spec = job_spec("app")
        spec["template"]["spec"]["schedulingGates"] = [{"name": "approval"}]
        await cluster.client.create(JOBS, {"metadata": {"name": "report"}, "spec": spec}, NAMESPACE)
        assert await cluster.watch(50) == {()}
        await asyncio.sleep(30)
        assert await cluster.found() == ["Overdue job/report"]


@virtual
async def test_a_job_whose_tries_all_fail_is_named_before_it_gives_up():
    async with checked() as cluster:
        job = {"metadata": {"name": "report"}, "spec": job_spec("dies") | {"backoffLimit": 6}}
        await cluster.client.create(JOBS, job, NAMESPACE)
        await asyncio.sleep(60)
        assert await cluster.watch(120) == {("PodFailed job/report",)}
        assert (await cluster.monitor.findings())[0].severity is Severity.WARNING


PROBE = {"exec": {"command": ["true"]}, "periodSeconds": 10, "failureThreshold": 30}
RUNNING = {"state": {"running": {"startedAt": "2026-01-01T00:00:00Z"}}, "ready": False}


@pytest.mark.parametrize(
    ("annotations", "probes", "status", "seconds"),
    [
        ({}, {}, {"containerStatuses": [{"name": "app", **RUNNING}]}, 45),
        ({"compose.kybern.io/start-period": "180"}, {}, {"containerStatuses": [{"name": "app", **RUNNING}]}, 225),
        ({"compose.kybern.io/start-period": "x"}, {}, {"containerStatuses": [{"name": "app", **RUNNING}]}, 45),
        (
            {},
            {"startupProbe": PROBE},
            {"initContainerStatuses": [{"name": "migrate", "started": True, **RUNNING}]},
            345,
        ),
        ({}, {"startupProbe": PROBE}, {"containerStatuses": [{"name": "app", "started": True, **RUNNING}]}, 150),
    ],
)
def test_a_slow_start_gets_the_time_that_its_author_has_asked_for(annotations, probes, status, seconds):
    created = datetime(2026, 1, 1, tzinfo=UTC)
    written = [{"subresource": "status", "time": created + timedelta(seconds=130)}]
    metadata = {"name": "p", "creationTimestamp": created, "annotations": annotations, "managedFields": written}
    spec = {"initContainers": [{"name": "migrate"}], "containers": [{"name": "app", **probes}]}
    raw = msgspec.json.encode({"metadata": metadata, "spec": spec, "status": status})
    suspect = suspects.of_pod(raw, created + timedelta(hours=1))
    assert suspect is not None
    assert suspect.start == created + timedelta(seconds=seconds)


@pytest.mark.parametrize(("first", "severity"), [("app", Severity.WARNING), ("slow", Severity.CRITICAL)])
@virtual
async def test_a_new_pod_that_is_not_ready_is_critical_only_if_no_old_one_stands_in(first, severity):
    async with checked() as cluster:
        agents, sync = cluster.world.agents, cluster.world.agents._sync_pod

        async def never_ready(pod: Pod) -> None:
            if pod.spec.containers[0].image != "slow":
                await sync(pod)
            elif not pod.status.container_statuses:
                running = {"running": {"startedAt": rfc3339(cluster.world.clock.now())}}
                statuses = [{"name": pod.spec.containers[0].name, "state": running, "started": True, "image": "slow"}]
                status = {"status": {"phase": "Running", "containerStatuses": statuses}}
                await cluster.client.patch(resources.PODS, pod.name, status, NAMESPACE, subresource="status")
                about = {"kind": "Pod", "name": pod.name, "namespace": NAMESPACE, "uid": pod.uid}
                about["fieldPath"] = f"spec.containers{{{pod.spec.containers[0].name}}}"
                event = {
                    "metadata": {"name": pod.name},
                    "involvedObject": about,
                    "type": WARNING,
                    "reason": "Unhealthy",
                }
                await cluster.client.create(resources.EVENTS, event, NAMESPACE)

        agents._sync_pod = never_ready  # type: ignore[method-assign]
        for image in (first, "slow"):
            document = deployment("web", 1, image)
            document["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] = PROBE
            if cluster.world.pods(app="web"):
                await cluster.client.patch(resources.DEPLOYMENTS, "web", document, NAMESPACE)
            else:
                await cluster.client.create(resources.DEPLOYMENTS, document, NAMESPACE)
            await asyncio.sleep(55)
        assert [(f.reason, f.severity) for f in await cluster.monitor.findings()] == [("ReadinessProbeFails", severity)]


@virtual
async def test_a_job_whose_pods_are_rejected_is_named_before_it_gives_up():
    async with with_stuck_images() as cluster:
        pod = {"restartPolicy": "Never", "containers": [{"name": "main", "image": "unfit"}]}
        await cluster.client.create(
            JOBS, {"metadata": {"name": "once"}, "spec": {"template": {"spec": pod}}}, NAMESPACE
        )
        await asyncio.sleep(80)
        assert await cluster.found() == ["SysctlForbidden job/once"]


@virtual
async def test_the_workloads_and_sites_of_a_namespace_that_is_being_deleted_have_no_finding():
    async with checked() as cluster:
        await cluster.client.create(resources.NAMESPACES, {"metadata": {"name": "old"}})
        await asyncio.sleep(2)
        for name in ("quick", "slow"):
            document = deployment(name, 1, "app")
            document["metadata"]["namespace"] = "old"
            document["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 200 * (name == "slow")
            await cluster.client.create(resources.DEPLOYMENTS, document, "old")
        site = {"defaultBackend": {"service": {"name": "gone", "port": {"number": 80}}}}
        await cluster.client.create(resources.INGRESSES, {"metadata": {"name": "quick"}, "spec": site}, "old")
        await asyncio.sleep(10)
        cluster.world.agents.stop = 200
        await cluster.client.delete(resources.NAMESPACES, "old")
        await asyncio.sleep(80)
        assert await cluster.found() == []


@virtual
async def test_pods_that_are_evicted_at_once_are_replaced_ever_more_slowly():
    async with checked() as cluster:

        async def evict(pod: Pod) -> None:
            if not pod.finished:
                status = {"status": {"phase": "Failed", "reason": "Evicted"}}
                await cluster.client.patch(resources.PODS, pod.name, status, NAMESPACE, subresource="status")

        cluster.world.agents._sync_pod = evict  # type: ignore[method-assign]
        await create(cluster, resources.DEPLOYMENTS, "app")
        assert 3 < await created_pods(cluster, 60) < 10
