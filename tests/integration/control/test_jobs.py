"""Indexed jobs, and what decides about their failures and their success."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.interface import Propagation
from kybern.clock import run_virtual
from tests.integration.control.jobs import INDEX, create, end, outcome, running, status
from tests.integration.control.served import serving
from tests.integration.control.workloads import JOBS, template
from tests.unit.master.cluster import NAMESPACE


def test_a_job_pinned_to_a_node_outlasts_its_reboot() -> None:
    async def main() -> None:
        async with serving(nodes=3) as world, world.reign("m1"):
            await create(world, 1, template=template("stays", restartPolicy="Never", nodeName="n1"))
            world.agents.down.add("n1")
            await asyncio.sleep(90)
            assert status(world)["failed"] >= 1
            assert outcome(world) == {}
            world.agents.down.remove("n1")
            await world.until(lambda: running(world, 0) is not None)

    run_virtual(main())


def test_backoff_limit_per_index() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, 3, backoffLimitPerIndex=1)
            pod = running(world, 1)
            assert pod is not None
            assert pod["spec"]["hostname"] == "job-1"
            (variable,) = pod["spec"]["containers"][0]["env"]
            assert variable["name"] == "JOB_COMPLETION_INDEX"
            await end(world, 1, 1)
            await end(world, 1, 1)
            await end(world, 0, 0)
            await end(world, 2, 0)
            await world.until(lambda: outcome(world).get("Failed") == "FailedIndexes")
            job_status = status(world)
            assert (job_status["completedIndexes"], job_status["failedIndexes"], job_status["failed"]) == (
                "0,2",
                "1",
                2,
            )

    run_virtual(main())


def test_failed_indexes_outweigh_a_success_policy_that_the_last_index_meets() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, 2, backoffLimitPerIndex=0, successPolicy={"rules": [{"succeededIndexes": "0"}]})
            await end(world, 1, 1)
            await world.until(lambda: status(world).get("failedIndexes") == "1")
            await end(world, 0, 0)
            await world.until(lambda: len(outcome(world)) == 2)
            assert outcome(world) == {"FailureTarget": "FailedIndexes", "Failed": "FailedIndexes"}

    run_virtual(main())


def test_max_failed_indexes_ends_the_job() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, 4, backoffLimitPerIndex=0, maxFailedIndexes=1)
            await end(world, 0, 1)
            await end(world, 3, 1)
            await world.until(lambda: outcome(world).get("Failed") == "MaxFailedIndexesExceeded")
            await world.until(lambda: not world.pods())

    run_virtual(main())


def test_a_failure_policy_decides_by_exit_code_and_condition() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            rules = [
                {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
                {"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [7]}},
                {"action": "FailJob", "onExitCodes": {"containerName": "main", "operator": "In", "values": [42]}},
            ]
            await create(world, 3, backoffLimitPerIndex=3, podFailurePolicy={"rules": rules})
            await end(world, 0, 137, {"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI"})
            await world.until(lambda: running(world, 0) is not None)
            assert not status(world).get("failed")
            await end(world, 1, 7)
            await world.until(lambda: status(world).get("failedIndexes") == "1")
            await end(world, 2, 42)
            await world.until(lambda: outcome(world).get("Failed") == "PodFailurePolicy")

    run_virtual(main())


def test_a_success_policy_ends_it_early() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            rules = [{"succeededIndexes": "0,2", "succeededCount": 1}]
            await create(world, 3, successPolicy={"rules": rules})
            await end(world, 1, 0)
            assert "SuccessCriteriaMet" not in outcome(world)
            await end(world, 2, 0)
            await world.until(lambda: "Complete" in outcome(world))
            assert outcome(world)["SuccessCriteriaMet"] == "SuccessPolicy"
            await world.until(lambda: not world.pods())

    run_virtual(main())


def test_an_index_backs_off_and_remembers_pods_that_were_deleted() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, 1, backoffLimitPerIndex=1)
            await world.client.delete(resources.PODS, world.pods()[0]["metadata"]["name"], NAMESPACE)
            await asyncio.sleep(5)
            assert not world.pods()
            await end(world, 0, 1)
            await world.until(lambda: outcome(world).get("Failed") == "FailedIndexes")
            assert status(world)["failed"] == 2

    run_virtual(main())


def test_an_elastic_job_stops_the_indexes_that_it_no_longer_has() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, 4)
            await end(world, 3, 0)
            await world.client.patch(JOBS, "job", {"spec": {"completions": 2, "parallelism": 2}}, NAMESPACE)
            await asyncio.sleep(5)
            assert sorted(p["metadata"]["labels"][INDEX] for p in world.pods()) == ["0", "1"]
            assert not status(world).keys() & {"succeeded", "failed"}

    run_virtual(main())


def test_restarts_of_init_containers_count_against_the_limit() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, 1, "OnFailure", backoffLimit=2)
            entry = {"name": "init", "image": "x", "imageID": "", "ready": False, "restartCount": 2}
            name, patch = world.pods()[0]["metadata"]["name"], {"status": {"initContainerStatuses": [entry]}}
            await world.client.patch(resources.PODS, name, patch, NAMESPACE, subresource="status")
            await world.until(lambda: outcome(world).get("Failed") == "BackoffLimitExceeded")
            assert status(world)["failed"] == 1

    run_virtual(main())


@pytest.mark.parametrize("propagation", [Propagation.ORPHAN, Propagation.BACKGROUND])
def test_pods_of_an_orphaning_or_replaced_job_lose_their_finalizer(propagation: Propagation) -> None:
    async def main() -> None:
        async with serving() as world:
            async with world.reign("m1"):
                await create(world, 1)
            name = world.pods()[0]["metadata"]["name"]
            await world.client.delete(JOBS, "job", NAMESPACE, propagation=propagation)
            if propagation is Propagation.BACKGROUND:
                await create(world, 1)
            await world.client.delete(resources.PODS, name, NAMESPACE)
            async with world.reign("m2"):
                await world.until(lambda: world.client.read(resources.PODS, name, NAMESPACE) is None)

    run_virtual(main())


def test_a_deleted_pod_that_never_had_a_node_is_replaced() -> None:
    async def main() -> None:
        async with serving(nodes=0) as world, world.reign("m1"):
            spec = {"template": template(restartPolicy="Never"), "podReplacementPolicy": "Failed"}
            await world.client.create(JOBS, {"metadata": {"name": "job"}, "spec": spec}, NAMESPACE)
            await world.until(lambda: bool(world.pods()))
            await world.client.delete(resources.PODS, world.pods()[0]["metadata"]["name"], NAMESPACE)
            await world.until(lambda: status(world).get("failed") == 1 and bool(world.pods()))

    run_virtual(main())


@pytest.mark.parametrize(
    ("spec", "field"),
    [
        ({"maxFailedIndexes": 1}, "backoffLimitPerIndex: Required"),
        ({"successPolicy": {"rules": [{"succeededIndexes": "1-3"}]}}, "increasing indexes below 3"),
        ({"successPolicy": {"rules": [{"succeededCount": 4}]}}, "succeededCount"),
        (
            {"podFailurePolicy": {"rules": [{"action": "FailJob", "onExitCodes": {"operator": "in", "values": [1]}}]}},
            "operator",
        ),
    ],
)
def test_invalid_job_policies_are_rejected(spec: dict[str, Any], field: str) -> None:
    async def main() -> None:
        async with serving(nodes=0) as world:
            with pytest.raises(StatusError, match=field):
                await create(world, 3, **spec)

    run_virtual(main())


def test_suspend_active_deadline_and_ttl() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            await create(world, 2, activeDeadlineSeconds=10, ttlSecondsAfterFinished=5)
            await world.client.patch(JOBS, "job", {"spec": {"suspend": True}}, NAMESPACE)
            await asyncio.sleep(15)
            assert (outcome(world), world.pods()) == ({"Suspended": "JobSuspended"}, [])
            await world.client.patch(JOBS, "job", {"spec": {"suspend": False}}, NAMESPACE)
            assert await world.until(lambda: outcome(world).get("Failed") == "DeadlineExceeded") > 9
            assert status(world)["failed"] == 2
            assert await world.until(lambda: not world.client.all(JOBS)) > 3

    run_virtual(main())
