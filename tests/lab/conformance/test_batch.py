"""CronJobs and Jobs whose pods really succeed, fail and are evicted. The CronJobs come first, as they take minutes."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from kybern.document import Document
from tests.lab.conformance.spaces import Space, conditions, holds
from tests.lab.conformance.specs import WAIT, container, pod, template, with_volume

INDEX = "batch.kubernetes.io/job-completion-index"
ODD_FAIL = "exit $((JOB_COMPLETION_INDEX % 2))"


def _cron_job(space: Space, **spec: Any) -> Document:
    job = {"spec": {"template": template(pod(restartPolicy="OnFailure"))}}
    created: Document = space.create("CronJob", "cron", spec={"schedule": "* * * * ?", "jobTemplate": job, **spec})
    return created


def _running(space: Space) -> set[str]:
    return {job["metadata"]["name"] for job in space.items("Job") if job["status"].get("ready")}


def _past_next_minute(space: Space, after: Document, check: Callable[[], bool]) -> None:
    """Keep checking until well after the first full minute since an object's creation."""
    due = datetime.fromisoformat(after["metadata"]["creationTimestamp"]).replace(second=15) + timedelta(minutes=1)
    space.until(lambda: not check() or datetime.now(UTC) > due, "the minute has passed")
    assert check()


def test_a_cron_job_runs_jobs_side_by_side(space: Space) -> None:
    _cron_job(space, concurrencyPolicy="Allow")
    space.until(lambda: len(_running(space)) >= 2, "two Jobs run")
    space.wait("CronJob", "cron", lambda found: len(found["status"]["active"]) >= 2)


def test_a_cron_job_replaces_its_running_job(space: Space) -> None:
    _cron_job(space, concurrencyPolicy="Replace")
    (first,) = space.until(lambda: _running(space), "a Job runs")
    (second,) = space.until(lambda: _running(space) - {first}, "the next Job runs")
    space.gone("Job", first)
    space.wait("CronJob", "cron", lambda found: [job["name"] for job in found["status"]["active"]] == [second])


def test_a_cron_job_that_forbids_it_starts_no_second_job(space: Space) -> None:
    _cron_job(space, concurrencyPolicy="Forbid")
    (first,) = space.until(lambda: _running(space), "a Job runs")
    _past_next_minute(space, space.get("Job", first), lambda: len(space.items("Job")) == 1)
    assert [job["name"] for job in space.get("CronJob", "cron")["status"]["active"]] == [first]


def test_a_suspended_cron_job_starts_nothing(space: Space) -> None:
    _past_next_minute(space, _cron_job(space, suspend=True), lambda: not space.items("Job"))


def _job(space: Space, script: str, completions: int, parallelism: int = 2, **spec: Any) -> None:
    """An indexed Job. Its pods share /v, a folder on one node."""
    folder = {"path": str(space.lab.data("n1") / f"shared-{space.name}"), "type": "DirectoryOrCreate"}
    pods = with_volume(pod(container(script), restartPolicy="Never", nodeName="n1"), hostPath=folder)
    fields = {"completionMode": "Indexed", "completions": completions, "parallelism": parallelism}
    space.create("Job", "job", spec={**fields, "template": template(pods), **spec})


def _ended(space: Space, outcome: str, reason: str) -> Document:
    job = space.wait("Job", "job", lambda found: holds(found, "Complete") or holds(found, "Failed"))
    interim = "SuccessCriteriaMet" if outcome == "Complete" else "FailureTarget"
    assert {name: each["reason"] for name, each in conditions(job).items()} == {interim: reason, outcome: reason}
    status: Document = job["status"]
    assert (status.get("active", 0), status["ready"], status["terminating"]) == (0, 0, 0)
    return status


def test_each_pod_of_an_indexed_job_knows_its_index(space: Space) -> None:
    _job(space, "echo $JOB_COMPLETION_INDEX $(hostname)", 4)
    assert _ended(space, "Complete", "CompletionsReached")["succeeded"] == 4
    pods = {found["metadata"]["annotations"][INDEX]: found for found in space.items("Pod")}
    assert sorted(pods) == ["0", "1", "2", "3"]
    for index, found in pods.items():
        assert (found["metadata"]["labels"][INDEX], found["spec"]["hostname"]) == (index, f"job-{index}")
        assert space.log(found["metadata"]["name"]) == f"{index} job-{index}\n"


def _on_exit_code(action: str) -> Document:
    return {"rules": [{"action": action, "onExitCodes": {"operator": "In", "values": [1]}}]}


def test_one_exit_code_fails_a_job_early(space: Space) -> None:
    script = "if mkdir /v/failed; then exit 1; fi"
    _job(space, script, 4, completionMode="NonIndexed", podFailurePolicy=_on_exit_code("FailJob"))
    _ended(space, "Failed", "PodFailurePolicy")


def test_evicted_pods_do_not_count_as_failures(space: Space) -> None:
    ignore = {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}
    script = "if mkdir /v/$JOB_COMPLETION_INDEX; then echo first; sleep 100000; fi"
    _job(space, script, 3, 3, backoffLimit=0, podFailurePolicy={"rules": [ignore]})
    space.wait("Job", "job", lambda found: found["status"]["ready"] == 3)
    names = [found["metadata"]["name"] for found in space.items("Pod")]
    space.until(lambda: all(map(space.log, names)), "each pod has left its mark")
    for name in names:
        space.evict(name)
    for name in names:
        space.gone("Pod", name)
    status = _ended(space, "Complete", "CompletionsReached")
    assert (status["succeeded"], status.get("failed", 0)) == (3, 0)


def test_all_indexes_run_although_some_fail(space: Space) -> None:
    _job(space, ODD_FAIL, 4, backoffLimitPerIndex=1)
    status = _ended(space, "Failed", "FailedIndexes")
    assert [status[field] for field in ("failedIndexes", "completedIndexes", "failed", "succeeded")] == [
        "1,3", "0,2", 4, 2,
    ]  # fmt: skip


def test_an_exit_code_fails_an_index_without_a_retry(space: Space) -> None:
    _job(space, ODD_FAIL, 2, backoffLimitPerIndex=1, podFailurePolicy=_on_exit_code("FailIndex"))
    status = _ended(space, "Failed", "FailedIndexes")
    assert [status[field] for field in ("failedIndexes", "completedIndexes", "failed", "succeeded")] == ["1", "0", 1, 1]


def test_too_many_failed_indexes_end_a_job(space: Space) -> None:
    _job(space, "exit 1", 4, 1, backoffLimitPerIndex=0, maxFailedIndexes=0)
    status = _ended(space, "Failed", "MaxFailedIndexesExceeded")
    assert (status["failedIndexes"], status["failed"], len(space.items("Pod"))) == ("0", 1, 1)


def test_a_success_policy_that_asks_for_all_indexes(space: Space) -> None:
    _job(space, "true", 2, successPolicy={"rules": [{"succeededCount": 2}]})
    status = _ended(space, "Complete", "SuccessPolicy")
    assert (status["succeeded"], status.get("failed", 0)) == (2, 0)


@pytest.mark.parametrize("rule", [{"succeededCount": 1}, {"succeededIndexes": "0"}], ids=["count", "indexes"])
def test_a_success_policy_ends_a_job_with_indexes_left(space: Space, rule: Document) -> None:
    _job(space, ODD_FAIL, 5, successPolicy={"rules": [rule]})
    status = _ended(space, "Complete", "SuccessPolicy")
    assert (status["completedIndexes"], status["succeeded"]) == ("0", 1)


def test_a_suspended_job_is_resumed_and_deleted_with_its_collection(space: Space) -> None:
    _job(space, "true", 2, suspend=True)
    version = space.wait("Job", "job", lambda found: holds(found, "Suspended"))["metadata"]["resourceVersion"]
    assert not space.items("Pod")
    space.patch("Job", "job", {"metadata": {"labels": {"job": space.name}}, "spec": {"suspend": False}})
    space.update("Job", "job", lambda found: found["metadata"].update(annotations={"updated": "yes"}))
    (listed,) = space.items(space.path("Job", everywhere=True), labelSelector=f"job={space.name}")
    assert listed["metadata"]["annotations"]["updated"] == "yes"
    space.wait("Job", "job", lambda found: holds(found, "Complete"))
    space.delete("Job", labelSelector=f"job={space.name}", propagationPolicy="Background")
    space.gone("Job", "job")
    seen = [
        event["type"]
        for event in space.events_since("Job", version, lambda got: bool(got) and got[-1]["type"] == "DELETED")
    ]
    assert seen == ["MODIFIED"] * (len(seen) - 1) + ["DELETED"]


def test_the_status_of_a_running_job_is_written(space: Space) -> None:
    _job(space, WAIT, 4)
    space.wait("Job", "job", lambda found: found["status"]["ready"] == 2)
    patched, updated = ({"type": name, "status": "True"} for name in ("Patched", "Updated"))
    patch = {"metadata": {"annotations": {"patched": "yes"}}, "status": {"conditions": [patched]}}
    job = space.patch("Job", "job", patch, "status", "application/merge-patch+json")
    assert holds(job, "Patched")
    assert job["metadata"]["annotations"]["patched"] == "yes"
    job = space.update("Job", "job", lambda found: found["status"].update(conditions=[updated]), "status")
    assert holds(job, "Updated")
    assert space.get("Job", "job", "status")["metadata"]["uid"] == job["metadata"]["uid"]
