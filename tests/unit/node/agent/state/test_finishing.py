"""A pod with `kybern.io/restart` finishes when its program does, and never because its runtime or its host stops."""

from dataclasses import replace

import pytest

from kybern.api.records.compose.finished_pods import FINISHED, MAX_RESTARTS, NEVER, ON_FAILURE, RESTART
from node.agent.pod.state_machine import decide
from node.agent.state.model import STOPPED_FOR_FAILURE, STOPPED_LABEL, RunSandbox, StartContainer
from tests.unit.node.agent.facts import NOW, SANDBOX, exited, facts, pod


def asking_for(policy):
    return pod(metadata={"annotations": {RESTART: policy}})


def is_started(decision):
    return any(isinstance(action, StartContainer) for action in decision.actions)


@pytest.mark.parametrize(
    ("policy", "code", "restarts"),
    [(ON_FAILURE, 0, False), (ON_FAILURE, 1, True), (NEVER, 0, False), (NEVER, 1, False), ("unknown", 0, True)],
)
def test_which_exit_is_final(policy, code, restarts):
    assert is_started(decide(facts(asking_for(policy), exited(code=code, ago=60)))) is restarts


def test_a_finished_pod_keeps_running_so_that_its_controller_makes_no_other():
    status = decide(facts(asking_for(ON_FAILURE), exited(ago=60))).status
    assert status is not None
    assert status["reason"] == FINISHED
    assert status["phase"] == "Running"


def test_the_masters_hear_of_an_exit_only_after_a_pause():
    decision = decide(facts(asking_for(ON_FAILURE), exited(ago=1)))
    assert "reason" not in (decision.status or {})
    assert decision.wake_at is not None
    assert (decision.wake_at - NOW).total_seconds() == 2


def test_nothing_has_finished_while_the_runtime_does_not_answer():
    decision = decide(facts(asking_for(ON_FAILURE), exited(ago=60), is_outdated=True))
    assert "reason" not in (decision.status or {})


def test_a_server_that_has_exited_with_its_sandbox_comes_back():
    after_reboot = facts(asking_for(ON_FAILURE), exited(ago=60), sandboxes=(replace(SANDBOX, ready=False),))
    decision = decide(after_reboot)
    assert "reason" not in (decision.status or {})
    assert any(isinstance(action, RunSandbox) for action in decision.actions)


def test_a_container_that_the_agent_has_stopped_is_restarted():
    stopped = exited(ago=60, labels={STOPPED_LABEL: STOPPED_FOR_FAILURE})
    assert is_started(decide(facts(asking_for(NEVER), stopped)))


@pytest.mark.parametrize(("limit", "attempt", "restarts"), [("2", 1, True), ("2", 2, False), ("two", 9, True)])
def test_a_failure_is_final_once_the_restarts_are_used_up(limit, attempt, restarts):
    limited = pod(metadata={"annotations": {RESTART: ON_FAILURE, MAX_RESTARTS: limit}})
    assert is_started(decide(facts(limited, exited(code=1, attempt=attempt, ago=600)))) is restarts
