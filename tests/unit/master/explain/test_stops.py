"""Containers that were stopped from outside have not crashed."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from kybern.clock import rfc3339
from tests.unit.master.explain.clusters import THEN, Cluster
from tests.unit.master.explain.pods import READY, with_pod

POD = {"name": "p", "namespace": "default", "uid": "p"}


def before(seconds: int) -> str:
    return rfc3339(THEN - timedelta(seconds=seconds))


def ended(code: int, reason: str = "Error") -> dict[str, Any]:
    return {"terminated": {"exitCode": code, "reason": reason, "startedAt": before(90), "finishedAt": before(30)}}


def restarted(last: dict[str, Any], restarts: int = 1) -> Cluster:
    running = {"running": {"startedAt": before(20)}}
    status = {"name": "c", "ready": True, "restartCount": restarts, "state": running, "lastState": last}
    return with_pod(READY | {"containerStatuses": [status]})


@pytest.mark.parametrize("code", [0, 137, 143])
@pytest.mark.parametrize(
    ("reason", "message", "age", "state"),
    [
        ("Killing", "Container c definition changed, will be restarted", 31, "Fine"),
        ("Killing", "Container c resize requires restart", 60, "Fine"),
        ("Killing", "Its replicated volume is stopped on this node", 31, "Fine"),
        ("SandboxChanged", "Pod sandbox changed, it will be killed and re-created.", 25, "Fine"),
        ("Killing", "Container c definition changed, will be restarted", 100, "Broken"),
        ("Killing", "Container c failed liveness probe, will be restarted", 31, "Broken"),
    ],
)
async def test_a_restart_by_the_node_is_no_crash(code: int, reason: str, message: str, age: int, state: str) -> None:
    cluster = restarted(ended(code))
    about = POD | ({"fieldPath": "spec.containers{c}"} if reason == "Killing" else {})
    event = {"involvedObject": about, "reason": reason, "message": message, "lastTimestamp": before(age)}
    cluster.add({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "default"}, **event})
    assert (await cluster.why("pod", "p")).state == state


@pytest.mark.parametrize(("restarts", "state"), [(1, "Fine"), (5, "Broken")])
async def test_a_container_that_went_down_with_its_node_once_is_no_crash(restarts: int, state: str) -> None:
    assert (await restarted(ended(255, "Unknown"), restarts).why("pod", "p")).state == state


@pytest.mark.parametrize(
    ("last", "sandbox_age", "reason"),
    [
        (ended(255, "Unknown"), 500, "WentDownWithNode"),
        (ended(255), 25, "WentDownWithNode"),
        (ended(143), 25, "WentDownWithNode"),
        (ended(255), 90, "Crashes"),
        (ended(1), 25, "Crashes"),
    ],
)
async def test_repeated_power_cuts_are_told_from_crashes(last: dict[str, Any], sandbox_age: int, reason: str) -> None:
    cluster = restarted(last, 2)
    event = {"involvedObject": POD, "reason": "SandboxChanged", "message": "", "lastTimestamp": before(sandbox_age)}
    cluster.add({"apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "default"}, **event})
    finding = (await cluster.why("pod", "p")).finding
    assert finding is not None
    assert finding.reason == reason


async def test_a_container_that_waits_for_its_restart_after_a_power_cut_is_not_blamed() -> None:
    status = {"phase": "Running", "containerStatuses": [{"name": "c", "state": ended(255, "Unknown")}]}
    finding = (await with_pod(status).why("pod", "p")).finding
    assert finding is not None
    assert "went down with its node" in finding.cause


async def test_a_pod_that_was_disrupted_has_not_crashed() -> None:
    conditions = [{"type": "DisruptionTarget", "status": "True", "message": "the node shuts down"}]
    status = {"phase": "Failed", "conditions": conditions, "containerStatuses": [{"name": "c", "state": ended(143)}]}
    finding = (await with_pod(status).why("pod", "p")).finding
    assert finding is not None
    assert finding.cause == "The pod was stopped from outside: the node shuts down."


async def test_a_failed_pod_is_not_blamed_on_the_sidecar_that_was_stopped_after_it() -> None:
    cluster = Cluster()
    spec = {
        "nodeName": "n",
        "initContainers": [{"name": "s", "restartPolicy": "Always"}],
        "containers": [{"name": "c"}],
    }
    status = {
        "phase": "Failed",
        "initContainerStatuses": [{"name": "s", "state": ended(143)}],
        "containerStatuses": [{"name": "c", "state": ended(1)}],
    }
    cluster.add({"apiVersion": "v1", "kind": "Pod", "metadata": POD, "spec": spec, "status": status})
    explanation = await cluster.why("pod", "p")
    assert explanation.finding is not None
    assert (explanation.finding.cause[:19], explanation.others) == ("Container c crashes", ())


@pytest.mark.parametrize(("restarts", "state"), [(1, "Fine"), (2, "Broken")])
async def test_one_exit_without_an_error_is_no_fault_of_a_container_that_is_ready(restarts: int, state: str) -> None:
    assert (await restarted(ended(0, "Completed"), restarts).why("pod", "p")).state == state


async def test_a_pod_that_waits_for_an_init_container_names_it() -> None:
    init = {"name": "migrate", "state": {"running": {"startedAt": before(90)}}}
    explanation = await with_pod({"phase": "Pending", "initContainerStatuses": [init]}).why("pod", "p")
    assert "waits for its init container migrate" in explanation.summary
