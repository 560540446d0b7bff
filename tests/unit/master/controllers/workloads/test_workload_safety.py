"""Stuck rollouts, lost answers and extreme values in the workload controllers."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
import pytest

from kybern.api import errors, resources, work_budget
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.resources import Resource
from kybern.api.types import Pod
from kybern.api.types.workloads import DaemonSet, Job, StatefulSet
from kybern.clock import rfc3339, run_virtual
from master.controllers.util import pod_control
from master.controllers.workloads import daemonsets, statefulsets
from master.controllers.workloads.jobs import policies
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.workloads.objects import LABELS, made, read, template

NOW = datetime(2026, 1, 1, tzinfo=UTC)
INT32 = 2**31 - 1


def member(number: int, revision: str, state: str) -> Pod:
    """`state`: ready, crashed (after it has served), looping (the same, again and again), or failing (never ready)."""
    started = NOW - timedelta(hours=1)
    changed = started if state == "failing" else NOW - timedelta(seconds=5)
    container: dict[str, Any] = {
        "name": "c",
        "restartCount": 5 if state == "looping" else 1,
        "state": {"running": {}} if state == "ready" else {"waiting": {"reason": "CrashLoopBackOff"}},
    }
    ready = {"type": "Ready", "status": str(state == "ready"), "lastTransitionTime": rfc3339(changed)}
    status = {
        "phase": "Running",
        "startTime": rfc3339(started),
        "conditions": [ready],
        "containerStatuses": [container],
    }
    metadata = {"name": f"db-{number}", "labels": {"controller-revision-hash": revision}}
    return msgspec.convert({"metadata": metadata, "status": status}, Pod)


def step(replicas: int, pods: str, policy: str = "OrderedReady") -> str:
    """The plan of a rollout from `old` to `new`; `pods` has `REVISION:STATE` or `-` for each ordinal."""
    spec = {"replicas": replicas, "podManagementPolicy": policy}
    owner = msgspec.convert({"metadata": {"name": "db"}, "spec": spec}, StatefulSet)
    owned = [member(n, *text.split(":")) for n, text in enumerate(pods.split()) if text != "-"]
    plan = statefulsets.plan(owner, owned, "old", "new", NOW)
    return ", ".join([*(f"create {n} {r}" for n, r in plan.create), *(f"delete {p.name}" for p in plan.delete)])


@pytest.mark.parametrize("policy", ["OrderedReady", "Parallel"])
@pytest.mark.parametrize(
    ("pods", "expected"),
    [
        ("old:crashed old:ready new:failing", ""),
        ("old:looping old:ready new:failing", ""),
        ("old:failing old:ready new:failing", ""),
        ("- old:ready new:failing", "create 0 old"),
        ("old:ready - new:ready", "create 1 new"),
        ("- new:ready new:crashed", "create 0 new"),
        ("old:crashed old:ready old:ready", ""),
        # A fixed template goes through.
        ("old:ready old:ready bad:failing", "delete db-2"),
        ("bad:failing old:ready new:ready", "delete db-0"),
        ("old:looping old:ready old:ready", "delete db-0"),
    ],
)
def test_a_stuck_stateful_set_rollout_does_not_spread(pods: str, expected: str, policy: str) -> None:
    assert step(3, pods, policy) == expected


def test_crash_during_first_stateful_set_pod_update_does_not_get_the_new_template() -> None:
    assert step(2, "old:crashed -") == ""
    assert step(2, "old:failing -") == "delete db-0"


def test_an_ordered_scale_down_waits_while_several_pods_are_unready() -> None:
    assert step(1, "new:ready new:crashed new:crashed") == ""
    assert step(1, "new:ready new:ready new:crashed") == "delete db-2"
    assert step(1, "new:crashed new:ready new:ready") == ""


def test_a_job_pod_that_is_stored_after_its_request_failed_is_not_created_twice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        world = World()
        create, late = world.client.create, list[Any]()

        async def first_one_is_late(resource: Resource, document: Any, *args: Any, **more: Any) -> bytes:
            if resource == resources.PODS and not late:
                late.append(document)
                raise errors.unavailable("the store is not responding")
            return await create(resource, document, *args, **more)

        monkeypatch.setattr(world.client, "create", first_one_is_late)
        async with world.running():
            await create(JOBS, made(JOBS, "once", template=template(restartPolicy="Never")), NAMESPACE)
            await world.until(lambda: bool(world.ready()))
            with pytest.raises(errors.StatusError, match="already exists"):
                await create(resources.PODS, late[0], NAMESPACE)

    run_virtual(main())


def test_a_success_policy_over_billions_of_indexes_is_not_expanded() -> None:
    def rule(**stated: Any) -> int | None:
        job = msgspec.convert({"spec": {"completions": INT32, "successPolicy": {"rules": [stated]}}}, Job)
        return policies.success_rule(job, {0, 5, 6})

    assert rule(succeededIndexes=f"0-{INT32 - 1}") is None
    assert rule(succeededIndexes=f"1-{INT32 - 1}", succeededCount=2) == 0
    assert rule(succeededIndexes=f"1-{INT32 - 1}", succeededCount=3) is None


@pytest.mark.parametrize(
    ("resource", "spec"),
    [
        (resources.REPLICA_SETS, {"replicas": INT32, "minReadySeconds": INT32}),
        (STATEFUL_SETS, {"replicas": INT32, "podManagementPolicy": "Parallel"}),
        (JOBS, {"parallelism": INT32, "completions": INT32, "activeDeadlineSeconds": 2**63 - 1}),
    ],
)
def test_a_huge_workload_stops_at_the_limit_on_pending_pods(
    resource: Resource, spec: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pod_control, "MAX_PENDING_PODS", 20)

    async def main() -> None:
        world = World()
        async with world.running(nodes=0):
            document = made(resource, "huge", selector={"matchLabels": LABELS}, template=template(), **spec)
            await world.client.create(resource, document, NAMESPACE)
            await asyncio.sleep(5)
            assert len(world.pods()) == 20
            assert read(world, resource, "huge")["status"]
            assert "while 20 of them are Pending" in world.events("TooManyPendingPods")[0]

    run_virtual(main())


@pytest.mark.parametrize(
    ("resource", "spec"),
    [(STATEFUL_SETS, {"replicas": 9, "podManagementPolicy": "Parallel"}), (JOBS, {"parallelism": 9, "completions": 9})],
)
def test_large_pods_are_built_in_small_bursts_until_all_exist(
    resource: Resource, spec: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert (pod_control.burst(template()), pod_control.burst({"args": ["a"] * 19_000})) == (pod_control.BURST, 9)
    monkeypatch.setattr(work_budget, "MAX_RECONCILE_WEIGHT", 1)

    async def main() -> None:
        world = World()
        async with world.running(nodes=0):
            document = made(resource, "large", selector={"matchLabels": LABELS}, template=template(), **spec)
            await world.client.create(resource, document, NAMESPACE)
            await asyncio.sleep(20)
            assert len(world.pods()) == 9

    run_virtual(main())


def test_large_pods_reach_the_limit_on_pending_pods_sooner() -> None:
    assert pod_control.max_pending({"spec": "x" * 2**20}) == 63


def test_daemon_set_pod_tolerates_a_lost_node_without_toleration_seconds() -> None:
    limited = {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}
    owner = msgspec.convert(
        {"spec": {"template": template(tolerations=[limited | {"tolerationSeconds": 5}])}}, DaemonSet
    )
    tolerations = daemonsets.new_pod(owner, "n1", "")["spec"]["tolerations"]
    assert [t for t in tolerations if t["key"] == limited["key"]] == [limited]


def test_cve_2026_2270_a_forged_revision_makes_no_pod_in_another_namespace() -> None:
    owner = msgspec.convert({"metadata": {"namespace": "own", "name": "db"}, "spec": {}}, StatefulSet)
    foreign = {"namespace": "other", "name": "x", "ownerReferences": [{"kind": "StatefulSet", "uid": "theirs"}]}
    metadata = statefulsets.new_pod(owner, template() | {"metadata": foreign}, 0, "forged")["metadata"]
    assert (metadata["namespace"], metadata["name"]) == ("own", "db-0")
    assert metadata["ownerReferences"] == [owner.owner_reference()]
