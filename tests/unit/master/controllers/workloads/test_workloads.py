"""StatefulSets, DaemonSets, Jobs and CronJobs in a cluster on virtual time."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.kinds.apps import CONTROLLER_REVISIONS, DAEMON_SETS, STATEFUL_SETS
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.types import ObjectMeta
from kybern.api.types.workloads import CronJob, CronJobSpec, CronJobStatus
from kybern.clock import run_virtual
from master.controllers.workloads.cronjobs import due
from master.controllers.workloads.jobs import indexes
from tests.unit.master.cluster import NAMESPACE, World
from tests.unit.master.controllers.workloads.objects import LABELS, made, read, template


def test_a_stateful_set_starts_its_pods_in_order_and_keeps_their_claims() -> None:
    async def scenario() -> None:
        world = World()
        size = {"storage": "1Gi"}
        claim = {
            "metadata": {"name": "data"},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": size}},
        }
        # Pods wait until their claims have volumes.
        for number in range(3):
            disk = {"capacity": size, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": f"/disks/{number}"}}
            world.client.put(PERSISTENT_VOLUMES, {"metadata": {"name": f"disk-{number}"}, "spec": disk})
        async with world.running():
            document = made(STATEFUL_SETS, "db", replicas=3, serviceName="db", selector={"matchLabels": LABELS},
                            template=template(), volumeClaimTemplates=[claim])  # fmt: skip
            await world.client.create(STATEFUL_SETS, document, NAMESPACE)
            await world.until(lambda: len(world.ready(**LABELS)) >= 1)
            assert sorted(p["metadata"]["name"] for p in world.pods(**LABELS))[0] == "db-0"
            await world.until(lambda: read(world, STATEFUL_SETS, "db").get("status", {}).get("readyReplicas") == 3)
            pods = {p["metadata"]["name"]: p for p in world.pods(**LABELS)}
            assert sorted(pods) == ["db-0", "db-1", "db-2"]
            begun = [pods[n]["metadata"]["creationTimestamp"] for n in sorted(pods)]
            assert begun == sorted(set(begun))
            assert pods["db-1"]["spec"]["hostname"] == "db-1"
            assert {"name": "data", "persistentVolumeClaim": {"claimName": "data-db-1"}} in pods["db-1"]["spec"][
                "volumes"
            ]
            await world.client.patch(STATEFUL_SETS, "db", {"spec": {"replicas": 1}}, NAMESPACE)
            await world.until(lambda: [p["metadata"]["name"] for p in world.client.all(resources.PODS)] == ["db-0"])
            claims = {c["metadata"]["name"] for c in world.client.all(PERSISTENT_VOLUME_CLAIMS)}
            assert claims == {"data-db-0", "data-db-1", "data-db-2"}

    run_virtual(scenario())


def test_stateful_set_rolling_update_goes_in_reverse_order_to_the_partition() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            document = made(STATEFUL_SETS, "db", replicas=3, selector={"matchLabels": LABELS}, template=template())
            await world.client.create(STATEFUL_SETS, document, NAMESPACE)
            await world.until(lambda: len(world.ready(**LABELS)) == 3)
            rolling = {"type": "RollingUpdate", "rollingUpdate": {"partition": 1}}
            patch = {"spec": {"template": template("v2"), "updateStrategy": rolling}}
            await world.client.patch(STATEFUL_SETS, "db", patch, NAMESPACE)

            def images() -> list[str]:
                ready = sorted(world.ready(**LABELS), key=lambda p: str(p["metadata"]["name"]))
                return [p["spec"]["containers"][0]["image"] for p in ready]

            await world.until(lambda: images() == ["v1", "v2", "v2"])
            await asyncio.sleep(30)
            assert images() == ["v1", "v2", "v2"]
            # A pod below the partition that is lost comes back as it was.
            await world.client.delete(resources.PODS, "db-0", NAMESPACE)
            await world.until(lambda: images() == ["v2", "v2"])
            await world.until(lambda: images() == ["v1", "v2", "v2"])
            assert len(world.client.all(CONTROLLER_REVISIONS)) == 2

    run_virtual(scenario())


def test_daemon_set_runs_on_every_eligible_node_including_new_ones() -> None:
    async def scenario() -> None:
        world = World()
        world.add_node("other", labels={"disk": "none"})
        async with world.running():
            for name in ("n1", "n2"):
                await world.client.patch(resources.NODES, name, {"metadata": {"labels": {"disk": "ssd"}}})
            spec = {"selector": {"matchLabels": LABELS}, "template": template(nodeSelector={"disk": "ssd"})}
            await world.client.create(DAEMON_SETS, made(DAEMON_SETS, "logs", **spec), NAMESPACE)

            def nodes() -> list[str]:
                return sorted(p["spec"].get("nodeName", "") for p in world.ready(**LABELS))

            await world.until(lambda: nodes() == ["n1", "n2"])
            world.add_node("n3", labels={"disk": "ssd"})
            await world.until(lambda: nodes() == ["n1", "n2", "n3"])
            await world.client.patch(DAEMON_SETS, "logs", {"spec": {"template": template("v2")}}, NAMESPACE)
            done = {"updatedNumberScheduled": 3, "numberAvailable": 3}
            await world.until(lambda: done.items() <= read(world, DAEMON_SETS, "logs")["status"].items())

    run_virtual(scenario())


@pytest.mark.parametrize(("mode", "expected"), [("NonIndexed", ""), ("Indexed", "0-4")])
def test_job_runs_until_completions_are_reached(mode: str, expected: str) -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            spec = {"completions": 5, "parallelism": 2, "completionMode": mode, "template": template("ends")}
            await world.client.create(JOBS, made(JOBS, "sum", **spec), NAMESPACE)
            await world.until(lambda: len(world.pods()) == 2)
            await world.until(lambda: bool(read(world, JOBS, "sum").get("status", {}).get("completionTime")))
            status = read(world, JOBS, "sum")["status"]
            assert (status["succeeded"], status.get("failed", 0), status.get("completedIndexes", "")) == (
                5,
                0,
                expected,
            )
            assert [c["type"] for c in status["conditions"]] == ["SuccessCriteriaMet", "Complete"]
            pods = world.client.all(resources.PODS)
            assert len(pods) == 5
            await world.until(
                lambda: not any(p["metadata"].get("finalizers") for p in world.client.all(resources.PODS))
            )

    run_virtual(scenario())


def test_job_fails_after_its_backoff_limit() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            await world.client.create(JOBS, made(JOBS, "bad", backoffLimit=1, template=template("dies")), NAMESPACE)
            await world.until(lambda: "'Failed'" in str(read(world, JOBS, "bad").get("status")))
            status = read(world, JOBS, "bad")["status"]
            assert status["failed"] == 2
            assert status["conditions"][-1]["reason"] == "BackoffLimitExceeded"

    run_virtual(scenario())


def test_cron_job_creates_jobs_and_keeps_its_history_limit() -> None:
    async def scenario() -> None:
        world = World()
        async with world.running():
            spec = {"schedule": "* * * * *", "successfulJobsHistoryLimit": 2,
                    "jobTemplate": {"spec": {"manualSelector": True, "selector": {"matchLabels": LABELS},
                                             "template": template("ends")}}}  # fmt: skip
            await world.client.create(CRON_JOBS, made(CRON_JOBS, "tick", **spec), NAMESPACE)
            await asyncio.sleep(330)
            status = read(world, CRON_JOBS, "tick")["status"]
            assert status["lastSuccessfulTime"] >= status["lastScheduleTime"]
            done = [j for j in world.client.all(JOBS) if j.get("status", {}).get("completionTime")]
            assert len(done) == 2

    run_virtual(scenario())


def cron(schedule: str, last: datetime, **spec: Any) -> CronJob:
    return CronJob(
        metadata=ObjectMeta(name="x", creation_timestamp=last),
        spec=CronJobSpec(schedule=schedule, **spec),
        status=CronJobStatus(last_schedule_time=last),
    )


def test_missed_cron_runs_start_one_job() -> None:
    last = datetime(2026, 1, 1, 12, 0, tzinfo=UTC)
    when = due(cron("*/10 * * * *", last), last + timedelta(minutes=35))
    assert (when.moment, when.missed) == (last + timedelta(minutes=30), 2)
    assert when.following == last + timedelta(minutes=40)
    late = cron("0 * * * *", last, starting_deadline_seconds=60)
    assert due(late, last + timedelta(minutes=65)).moment is None
    berlin = due(cron("0 9 * * *", last, time_zone="Europe/Berlin"), last + timedelta(days=1))
    assert berlin.moment == datetime(2026, 1, 2, 8, 0, tzinfo=UTC)


def test_rare_schedules() -> None:
    last, now = datetime(2020, 1, 1, tzinfo=UTC), datetime(2026, 1, 1, 1, tzinfo=UTC)
    assert due(cron("@weekly", last), now).moment == datetime(2025, 12, 28, tzinfo=UTC)
    assert due(cron("@weekly", last, starting_deadline_seconds=60), now).too_late
    assert due(cron("0 0 31 2 *", last), now).following is None
    every = due(cron("@every 1h30m", last, starting_deadline_seconds=2**62), now)
    assert (every.moment, every.following) == (now - timedelta(hours=1), now + timedelta(minutes=30))


def test_indexes_as_text() -> None:
    assert indexes.write({0, 2, 3, 5, 6, 7}) == "0,2,3,5-7"
    assert indexes.parse("0,2,3,5-7", 7) == {0, 2, 3, 5, 6}
    assert indexes.parse("", 3) == indexes.parse("x", 3) == frozenset()
