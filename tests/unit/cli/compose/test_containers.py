"""The state that `ps` and `wait` derive from a pod's status."""

from datetime import UTC, datetime, timedelta

import pytest

from cli.compose import naming
from cli.compose.verbs.containers import Container, containers_in
from cli.compose.verbs.ps_command import fields_of, status_text
from cli.compose.verbs.wait_command import Exits
from kybern.api.records.compose.finished_pods import ON_FAILURE, RESTART, STOPPED
from kybern.clock import rfc3339

START = datetime(2026, 1, 1, tzinfo=UTC)
CHECK = {"readinessProbe": {"exec": {"command": ["true"]}, "periodSeconds": 10, "failureThreshold": 3}}
RUNNING = {"running": {"startedAt": rfc3339(START)}}


def seen(age, *, state=RUNNING, ready=False, changed=0, reason="", spec=CHECK, annotations=None):
    """Return the container of a pod that is `age` seconds old, and whose Ready condition last changed at `changed`."""
    condition = {"type": "Ready", "status": "False", "reason": reason}
    condition["lastTransitionTime"] = rfc3339(START + timedelta(seconds=changed))
    pod = {
        "kind": "Pod",
        "metadata": {"name": "web-1", "labels": {naming.SERVICE: "web"}, "annotations": annotations or {}},
        "spec": {"containers": [{"name": "web", "image": "a", **spec}]},
        "status": {"conditions": [condition], "containerStatuses": [{"name": "web", "ready": ready, "state": state}]},
    }
    (container,) = containers_in([pod], START + timedelta(seconds=age))
    return container


@pytest.mark.parametrize(("state", "code"), [("running", 0), ("restarting", 143), ("exited", 143)])
def test_ps_shows_no_exit_code_of_an_earlier_run_for_a_running_container(state, code):
    container = Container("web-1", "web", "a", state, exit_code=143, restarts=1)
    assert fields_of(container, "web", "shop", [], is_whole=True)["ExitCode"] == code


def test_a_check_that_passes_makes_a_container_healthy():
    assert seen(5, ready=True).health == "healthy"


def test_a_container_without_a_check_has_no_health():
    assert seen(5, ready=True, spec={}).health == ""


def test_a_check_that_begins_to_fail_makes_a_container_unhealthy():
    assert seen(20, changed=15).health == "unhealthy"


@pytest.mark.parametrize(
    ("age", "start_period", "health"), [(29, "0", "starting"), (31, "0", "unhealthy"), (80, "60", "starting")]
)
def test_a_check_that_has_never_passed_gets_its_start_period_and_its_retries(age, start_period, health):
    assert seen(age, annotations={naming.START_PERIOD: start_period}).health == health


def test_a_container_on_a_lost_server_is_not_up():
    assert seen(60, ready=True, reason="NodeNotReady").state == "dead"


@pytest.mark.parametrize(("code", "state"), [(0, "exited"), (1, "restarting")])
def test_a_container_without_restart_has_exited_for_good_only_after_a_success(code, state):
    assert seen(5, state={"terminated": {"exitCode": code}}, annotations={RESTART: ON_FAILURE}).state == state


@pytest.mark.parametrize(
    ("age", "text"), [(3, "3 seconds"), (90, "About a minute"), (7200, "2 hours"), (20 * 86400, "2 weeks")]
)
def test_the_status_has_dockers_words(age, text):
    assert status_text(seen(age, ready=True), START + timedelta(seconds=age)) == f"Up {text} (healthy)"


def container(state, name="tests-1", **fields):
    return Container(name, "tests", "a", state, created_at=START, **fields)


def test_wait_goes_on_until_the_container_exits():
    exits = Exits({"tests"}, ())
    assert not exits.note([Container("tests", "tests", "a", "created")])
    assert not exits.note([container("running", restarts=2, exit_code=9, earlier_exit_code=9)])
    assert exits.note([container("restarting", restarts=2, exit_code=3)])
    assert list(exits.codes.values()) == [3]


@pytest.mark.parametrize("second_run", [container("running", restarts=1), container("exited", "tests")])
def test_wait_reports_a_failure_from_before_it_began_if_the_service_has_no_restart(second_run):
    exits = Exits({"tests"}, {"tests"})
    assert exits.note([Container(**{**vars(second_run), "earlier_exit_code": 1})])
    assert list(exits.codes.values()) == [1]


def test_wait_does_not_take_a_stopped_service_for_a_success():
    exits = Exits({"tests"}, ())
    exits.note([container("running")])
    assert exits.note([Container("tests", "tests", "a", "exited")])
    assert list(exits.codes.values()) == [143]


@pytest.mark.parametrize(("annotations", "states"), [({}, []), ({STOPPED: "1"}, ["exited"])])
def test_a_service_without_replicas_has_a_container_only_if_it_was_stopped(annotations, states):
    template = {"metadata": {}, "spec": {"containers": [{"name": "web", "image": "a"}]}}
    metadata = {"name": "web", "annotations": annotations}
    workload = {"kind": "Deployment", "metadata": metadata, "spec": {"replicas": 0, "template": template}}
    assert [each.state for each in containers_in([workload])] == states
