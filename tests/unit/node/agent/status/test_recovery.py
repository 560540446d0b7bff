"""What the runtime no longer has, and the pod's status still tells of: done work stays done."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from node.agent.pod.state_machine import decide
from node.agent.state.model import StartContainer, StopContainer
from node.agent.state.restarts import should_restart
from node.runtime.interface import Container
from tests.unit.node.agent.facts import NOW, SANDBOX, container, exited, facts, pod, running


def told(name: str, code: int = 0, **more: Any) -> dict[str, Any]:
    times = {"startedAt": "2026-01-01T11:30:00Z", "finishedAt": "2026-01-01T11:30:05Z"}
    state = {"terminated": {"exitCode": code, "reason": "Completed", **times}}
    return {"name": name, "containerID": f"docker://{name}", "state": state, "restartCount": 0, **more}


def starts(*arguments: Any, **more: Any) -> list[str]:
    return [a.spec.name for a in decide(facts(*arguments, **more)).actions if isinstance(a, StartContainer)]


def test_garbage_collected_init_container_counts_as_completed() -> None:
    status = {"initContainerStatuses": [told("i")]}
    decision = decide(facts(pod(init=(container("i"),), status=status), running()))
    assert not decision.actions
    assert decision.status is not None
    assert decision.status["phase"] == "Running"
    assert decision.status["initContainerStatuses"][0]["state"]["terminated"]["reason"] == "Completed"
    assert decision.status["initContainerStatuses"][0]["ready"]
    assert {c["type"]: c["status"] for c in decision.status["conditions"]}["Initialized"] == "True"
    # It is the earlier sandbox's: what it prepared there is gone.
    assert starts(pod(init=(container("i"),), status=status), sandboxes=(sandbox_of_now(),)) == ["i"]


def sandbox_of_now() -> Any:
    return type(SANDBOX)("s2", SANDBOX.pod, 1, True, NOW, SANDBOX.network_namespace)


@pytest.mark.parametrize(
    ("policy", "code", "again"),
    [("Never", 0, []), ("Never", 1, []), ("OnFailure", 0, []), ("OnFailure", 1, ["a"]), ("Always", 0, ["a"])],
)
def test_terminal_container_state_stays_terminal(policy: str, code: int, again: list[str]) -> None:
    pod_view = pod(
        container("a"), container("b"), restartPolicy=policy, status={"containerStatuses": [told("a", code)]}
    )
    assert starts(pod_view, running("b")) == again


def test_pod_without_containers_recovers_its_end_from_reported_status() -> None:
    pod_view = pod(restartPolicy="Never", status={"phase": "Running", "containerStatuses": [told("main")]})
    decision = decide(facts(pod_view))
    assert decision.status is not None
    assert decision.status["phase"] == "Succeeded"


def test_crash_loop_backoff_resumes_after_recovery() -> None:
    ended = told("main", 1)["state"]
    waiting = {"waiting": {"reason": "CrashLoopBackOff"}}
    entry = told("main", restartCount=4, state=waiting, lastState=ended)
    (action,) = decide(facts(pod(status={"containerStatuses": [entry]}))).actions
    assert isinstance(action, StartContainer)
    assert (action.attempt, action.backoff) == (5, 160)


def test_active_deadline_before_any_container_starts_is_reported() -> None:
    status = {"phase": "Pending", "startTime": "2026-01-01T11:00:00Z"}
    decision = decide(facts(pod(activeDeadlineSeconds=60, status=status)))
    assert decision.status is not None
    assert (decision.status["phase"], decision.status["reason"]) == ("Failed", "DeadlineExceeded")


def test_the_grace_period_is_that_of_the_whole_pod() -> None:
    deleted = {"deletionTimestamp": "2026-01-01T12:00:00Z", "deletionGracePeriodSeconds": 30}
    pod_view = pod(init=(container("side", restartPolicy="Always"),), metadata=deleted)

    def grace(seconds: float, *containers: Container, given: float = 30) -> float:
        since = NOW - timedelta(seconds=seconds)
        (action,) = decide(facts(pod_view, *containers, ending_since=since, ending_grace=given)).actions
        assert isinstance(action, StopContainer)
        return action.grace_seconds

    assert grace(0, running("side"), running()) == 30
    assert grace(12, running("side"), exited()) == 18
    assert grace(30, running("side"), exited()) == 2
    # Another period was asked for meanwhile: it begins now.
    assert grace(12, running("side"), exited(), given=60) == 30


def rule(operator: str, *codes: int) -> dict[str, Any]:
    return {"action": "Restart", "exitCodes": {"operator": operator, "values": codes}}


@pytest.mark.parametrize(
    ("own", "code", "again"),
    [
        ({}, 0, False),
        ({"restartPolicy": "Always"}, 0, True),
        ({"restartPolicy": "OnFailure"}, 0, False),
        ({"restartPolicy": "OnFailure"}, 3, True),
        ({"restartPolicy": "Never", "restartPolicyRules": [rule("In", 42)]}, 42, True),
        ({"restartPolicy": "Never", "restartPolicyRules": [rule("In", 42)]}, 1, False),
        ({"restartPolicy": "Never", "restartPolicyRules": [rule("NotIn", 42)]}, 1, True),
    ],
)
def test_a_container_has_restart_rules_of_its_own(own: dict[str, Any], code: int, again: bool) -> None:
    (spec,) = pod(container(**own), restartPolicy="Never").spec.containers
    assert should_restart(spec, exited(code=code), "Never", init=False) is again
