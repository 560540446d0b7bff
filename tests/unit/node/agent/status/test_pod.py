"""Pod.status, case by case."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from node.agent.pod.state_machine import decide
from node.agent.state.model import ActionFailure, PodFacts, ProbeState, container_key
from tests.unit.node.agent.facts import NOW, SANDBOX, container, created, exited, facts, pod, running

DELETED = {"deletionTimestamp": "2026-01-01T12:00:00Z", "deletionGracePeriodSeconds": 7}


def status(given: PodFacts) -> dict[str, Any]:
    pod_status = decide(given).status
    assert pod_status is not None
    return pod_status


def condition(given: PodFacts, kind: str) -> Any:
    return next(c for c in status(given)["conditions"] if c["type"] == kind)


NEVER = pod(restartPolicy="Never")
CLAIMS = pod(restartPolicy="Never", volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}])
INIT = pod(init=(container("i"),))
DEAD = replace(SANDBOX, ready=False)


@pytest.mark.parametrize(
    ("given", "phase"),
    [
        (facts(pod(), sandboxes=()), "Pending"),
        (facts(pod()), "Pending"),
        (facts(pod(), created()), "Pending"),
        (facts(pod(status=decide(facts(pod(), created())).status), created()), "Pending"),
        (facts(pod(), running()), "Running"),
        (facts(pod(container("a"), container("b")), running("a")), "Pending"),
        (facts(pod(), exited(code=1, backoff=10)), "Running"),
        (facts(INIT, running("i")), "Pending"),
        (facts(INIT, exited("i", 1, backoff=10)), "Pending"),
        (facts(INIT, exited("i"), running()), "Running"),
        (facts(NEVER, exited()), "Succeeded"),
        (facts(NEVER, exited(code=3)), "Failed"),
        (facts(pod(container("a"), container("b"), restartPolicy="Never"), exited("a"), exited("b", 1)), "Failed"),
        (facts(pod(container("a"), container("b"), restartPolicy="Never"), exited("a"), running("b")), "Running"),
        # A sidecar still runs: whoever waits for the end must not see it yet.
        (
            facts(pod(init=(container("s", restartPolicy="Always"),), restartPolicy="Never"), running("s"), exited()),
            "Running",
        ),
        # Its end lets the volume go, which is still mounted.
        (facts(CLAIMS, exited()), "Running"),
        (facts(CLAIMS, exited(), torn_down=True), "Succeeded"),
        (facts(pod(metadata=DELETED), running()), "Running"),
        (facts(pod(metadata=DELETED), exited()), "Succeeded"),
        (facts(pod(metadata=DELETED), exited(code=137)), "Failed"),
        (facts(pod(activeDeadlineSeconds=1, status={"startTime": "2026-01-01T11:00:00Z"}), exited(code=137)), "Failed"),
    ],
)
def test_the_phase(given: PodFacts, phase: str) -> None:
    assert status(given)["phase"] == phase


def test_container_statuses_are_sorted_by_name_except_those_of_init_containers() -> None:
    containers, init = (container("wait"), container("main")), (container("z"), container("a"))
    given = facts(pod(*containers, init=init, ephemeralContainers=[container("y"), container("x")]))
    assert [entry["name"] for entry in status(given)["containerStatuses"]] == ["main", "wait"]
    assert [entry["name"] for entry in status(given)["ephemeralContainerStatuses"]] == ["x", "y"]
    assert [entry["name"] for entry in status(given)["initContainerStatuses"]] == ["z", "a"]
    assert condition(given, "ContainersReady")["message"] == "containers with unready status: [wait main]"


def test_active_deadline_exceeded_is_reported() -> None:
    pod_status = status(facts(pod(activeDeadlineSeconds=1, status={"startTime": "2026-01-01T11:00:00Z"}), running()))
    assert (pod_status["phase"], pod_status["reason"]) == ("Running", "DeadlineExceeded")


def test_last_transition_times_are_kept() -> None:
    since = "2026-01-01T11:30:00Z"
    before = [{"type": "Ready", "status": "True", "lastTransitionTime": since}]
    same = facts(pod(status={"conditions": before}), running())
    assert condition(same, "Ready")["lastTransitionTime"] == since
    other = facts(pod(status={"conditions": before}), running(), probes={"main": ProbeState(ready=False)})
    assert condition(other, "Ready") == {
        "type": "Ready",
        "status": "False",
        "reason": "ContainersNotReady",
        "message": "containers with unready status: [main]",
        "observedGeneration": 3,
        "lastTransitionTime": "2026-01-01T12:00:00Z",
    }


def test_readiness_gates() -> None:
    gate = ({"conditionType": "example.com/ok"},)
    missing = condition(facts(pod(readinessGates=gate), running()), "Ready")
    assert (missing["status"], missing["reason"]) == ("False", "ReadinessGatesNotReady")
    closed = {"conditions": [{"type": "example.com/ok", "status": "False"}]}
    assert condition(facts(pod(readinessGates=gate, status=closed), running()), "Ready")["status"] == "False"
    opened = {"conditions": [{"type": "example.com/ok", "status": "True"}]}
    given = facts(pod(readinessGates=gate, status=opened), running())
    assert condition(given, "Ready")["status"] == "True"
    assert condition(given, "ContainersReady")["status"] == "True"


def test_conditions_while_it_starts() -> None:
    given = facts(INIT, running("i"))
    assert condition(given, "Initialized") == {
        "type": "Initialized",
        "status": "False",
        "reason": "ContainersNotInitialized",
        "message": "containers with incomplete status: [i]",
        "observedGeneration": 3,
        "lastTransitionTime": "2026-01-01T12:00:00Z",
    }
    assert condition(given, "PodReadyToStartContainers")["status"] == "True"
    assert condition(facts(INIT, sandboxes=(DEAD,)), "PodReadyToStartContainers")["status"] == "False"
    assert condition(facts(NEVER, exited()), "Ready")["reason"] == "PodCompleted"
    assert condition(facts(NEVER, exited(code=1)), "Ready")["reason"] == "PodFailed"


def entry(given: PodFacts, name: str = "main") -> Any:
    pod_status = status(given)
    every = [*pod_status.get("initContainerStatuses", ()), *pod_status["containerStatuses"]]
    return next(e for e in every if e["name"] == name)


def pull_failure(seconds_ago: float) -> dict[str, ActionFailure]:
    at = NOW - timedelta(seconds=seconds_ago)
    return {"container/main": ActionFailure("ErrImagePull", "manifest unknown", at, NOW + timedelta(seconds=9))}


@pytest.mark.parametrize(
    ("given", "reason"),
    [
        (facts(pod(), sandboxes=()), "ContainerCreating"),
        (facts(INIT, running("i")), "PodInitializing"),
        (facts(pod(), failures=pull_failure(0)), "ErrImagePull"),
        (facts(pod(), failures=pull_failure(2)), "ImagePullBackOff"),
        (facts(pod(), exited(code=1, backoff=20)), "CrashLoopBackOff"),
        (facts(pod(), exited(code=1), failures=pull_failure(0)), "ErrImagePull"),
    ],
)
def test_container_waiting_reason(given: PodFacts, reason: str) -> None:
    assert entry(given)["state"]["waiting"]["reason"] == reason


def test_crashed_container_reports_its_termination() -> None:
    container_status = entry(facts(pod(), exited(code=3, attempt=2, backoff=20), messages={"main-2": "ouch"}))
    ended = container_status["lastState"]["terminated"]
    assert (ended["exitCode"], ended["reason"], ended["message"]) == (3, "Error", "ouch")
    assert ended["finishedAt"] == "2026-01-01T12:00:00Z"
    assert (container_status["restartCount"], container_status["ready"], container_status["started"]) == (
        2,
        False,
        False,
    )


def test_restarted_container_reports_last_state() -> None:
    container_status = entry(facts(pod(), exited(code=1, attempt=0, ago=100), running(attempt=1)))
    assert "running" in container_status["state"]
    assert container_status["lastState"]["terminated"]["exitCode"] == 1
    assert container_status["restartCount"] == 1


def test_container_status_missing_from_the_runtime_comes_from_the_api() -> None:
    previous_status = {
        "name": "main",
        "image": "image:1",
        "imageID": "sha256:1",
        "containerID": "docker://gone",
        "restartCount": 4,
        "state": {"running": {"startedAt": "2026-01-01T11:00:00Z"}},
    }
    container_status = entry(facts(pod(status={"containerStatuses": [previous_status]})))
    assert container_status["state"]["waiting"]["reason"] == "ContainerCreating"
    assert container_status["lastState"]["terminated"]["reason"] == "ContainerStatusUnknown"
    assert container_status["restartCount"] == 4


def test_init_containers_are_ready_after_success() -> None:
    container_status = entry(facts(INIT, exited("i"), running()), "i")
    assert container_status["ready"]
    assert container_status["state"]["terminated"]["reason"] == "Completed"


def test_a_startup_probe_keeps_a_container_from_having_started() -> None:
    container_status = entry(facts(pod(), running(), probes={"main": ProbeState(started=False)}))
    assert (container_status["started"], container_status["ready"]) == (False, False)


def test_terminal_pod_status_is_reported_once() -> None:
    """After the containers are gone, what was told stays."""
    reported_status = {"name": "main", "state": {"terminated": {"exitCode": 0}}, "containerID": "docker://x"}
    finished = pod(status={"phase": "Succeeded", "containerStatuses": [reported_status]})
    assert decide(facts(finished, exited(), sandboxes=(DEAD,))).status is None
    assert decide(facts(finished, sandboxes=())).status is None


def test_a_restart_is_not_counted_while_its_container_is_being_started() -> None:
    before, busy = exited(code=1, ago=300), frozenset({container_key("main")})
    assert status(facts(pod(), before, created(attempt=1), busy=busy)) == status(facts(pod(), before, busy=busy))
    assert status(facts(pod(), before, running(attempt=1), busy=busy))["containerStatuses"][0]["restartCount"] == 1
