"""Other amounts of processor and memory for pods that run."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from node.agent.pod.state_machine import decide
from node.agent.state.model import (
    RESOURCES_LABEL,
    NodeAllocation,
    PodFacts,
    ResizeContainer,
    StartContainer,
    StopContainer,
)
from node.agent.state.resize import requests_of, resources_label
from tests.unit.node.agent.bench import Bench, scenario
from tests.unit.node.agent.bench import container as wanted_container
from tests.unit.node.agent.facts import container, exited, facts, pod, running

ROOM = NodeAllocation({"cpu": 2000, "memory": 2**30}, {"cpu": 1000, "memory": 0})
RESTARTS = [{"resourceName": "memory", "restartPolicy": "RestartContainer"}]


def asks(cpu: str, memory: str = "64Mi", **more: Any) -> dict[str, Any]:
    return container(resources={"requests": {"cpu": cpu, "memory": memory}}, **more)


def made_with(cpu: str) -> dict[str, str]:
    """Labels of a container that was made when so much was asked for."""
    return {RESOURCES_LABEL: resources_label(pod(asks(cpu)).spec.containers[0].resources)}


def resizing(cpu: str, *, was: str = "500m", **more: Any) -> PodFacts:
    return facts(pod(asks(cpu, **more)), running(labels=made_with(was)), room=ROOM)


@pytest.mark.parametrize(
    ("given", "action", "condition", "allocated"),
    [
        (resizing("500m"), None, None, "500m"),
        (resizing("0.5"), None, None, "0.5"),
        (resizing("1"), ResizeContainer, ("PodResizeInProgress", None), "1"),
        (resizing("100m"), ResizeContainer, ("PodResizeInProgress", None), "100m"),
        (resizing("1001m"), None, ("PodResizePending", "Deferred"), "500m"),
        (resizing("2001m"), None, ("PodResizePending", "Infeasible"), "500m"),
        (resizing("500m", memory="128Mi"), ResizeContainer, ("PodResizeInProgress", None), "500m"),
        (resizing("500m", memory="128Mi", resizePolicy=RESTARTS), StopContainer, ("PodResizeInProgress", None), "500m"),
        (resizing("1", resizePolicy=RESTARTS), ResizeContainer, ("PodResizeInProgress", None), "1"),
    ],
)
def test_resize_actions_and_conditions(
    given: PodFacts, action: type[Any] | None, condition: tuple[str, str | None] | None, allocated: str
) -> None:
    decision = decide(given)
    assert [type(a) for a in decision.actions] == ([action] if action else [])
    assert decision.status is not None
    resize_conditions = [(c["type"], c.get("reason")) for c in decision.status["conditions"] if "Resize" in c["type"]]
    assert resize_conditions == ([condition] if condition else [])
    assert decision.status["containerStatuses"][0]["allocatedResources"]["cpu"] == allocated


def test_an_init_container_is_resized_while_it_runs() -> None:
    wanted = pod(init=(asks("1", name="first"),))
    (action,) = decide(facts(wanted, running("first", labels=made_with("500m")), room=ROOM)).actions
    assert isinstance(action, ResizeContainer)


@pytest.mark.parametrize(("init", "fits"), [("1500m", True), ("100m", False)])
def test_what_an_ended_init_container_has_given_back_is_no_room_for_the_others(init: str, *, fits: bool) -> None:
    wanted = pod(asks("1400m"), init=(asks(init, name="first"),))
    before = exited("first", labels=made_with("1500m")), running(labels=made_with("100m"))
    assert bool(decide(facts(wanted, *before, room=ROOM)).actions) is fits


def test_a_container_that_starts_again_gets_what_the_pod_may_have() -> None:
    for cpu, gets in (("1", "1"), ("3", "500m")):
        (start,) = decide(facts(pod(asks(cpu)), exited(code=1, labels=made_with("500m")), room=ROOM)).actions
        assert isinstance(start, StartContainer)
        assert start.spec.resources.requests["cpu"] == gets


def test_a_pod_counts_for_the_larger_of_what_it_has_and_wants() -> None:
    def counts(wanted: str, **status: Any) -> int:
        has = {"name": "main", "allocatedResources": {"cpu": "500m"}}
        resized = pod(asks(wanted), status={"containerStatuses": [has], **status})
        return requests_of(resized, {"cpu": 10_000, "memory": 0})["cpu"]

    assert (counts("1"), counts("100m"), counts("11")) == (1000, 500, 500)
    assert counts("9", conditions=[{"type": "PodResizePending", "status": "True", "reason": "Infeasible"}]) == 500


def test_a_resize_reaches_the_runtime_and_outlives_the_agent(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("web", containers=[wanted_container(resources={"requests": {"cpu": "10m"}})])
        await node.running("web")
        more = {"requests": {"cpu": "20m"}, "limits": {"cpu": "20m"}}
        patch = {"spec": {"containers": [wanted_container(resources=more)]}}
        await node.client.patch(resources.PODS, "web", patch, "default")
        await node.until(lambda: node.entry("web").get("resources") == more)
        (running,) = await node.containers("web")
        assert node.runtime.config(running.id).limits.cpu_quota_us == 2000
        await node.until(lambda: "ResizeCompleted" in node.reasons("web"))
        await node.stop()
        node.runtime.calls.clear()
        node.start()
        await node.client.patch(resources.PODS, "web", {"metadata": {"labels": {"a": "b"}}}, "default")
        await node.until(lambda: ("containers", "") in node.runtime.calls)
        assert node.entry("web")["resources"] == more
        assert not [call for call, _ in node.runtime.calls if call == "update_container"]

    scenario(tmp_path, steps)
