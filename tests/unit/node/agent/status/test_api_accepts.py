"""The API accepts each status of a container that restarts in a pod with `restartPolicy: Never`.

It refuses to see a finished container run again, and after one refusal the pod's status never changes again.
"""

from __future__ import annotations

import asyncio
import itertools
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.field_errors import Causes
from kybern.api.validation import status as validation
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import ContainerConfig, Sandbox
from tests.unit.node.agent.bench import Bench, container, scenario


class SlowRuntime(FakeRuntime):
    """Slower than the delay within which statuses are merged."""

    async def create_container(self, sandbox: Sandbox, config: ContainerConfig) -> str:
        await asyncio.sleep(3)
        return await super().create_container(sandbox, config)


def rule(action: str) -> dict[str, Any]:
    rules = [{"action": action, "exitCodes": {"operator": "In", "values": [42]}}]
    return {"restartPolicy": "Never", "restartPolicyRules": rules}


def refusals(spec: dict[str, Any], statuses: list[dict[str, Any]]) -> Causes:
    causes: Causes = []
    for old, new in itertools.pairwise(statuses):
        validation.pod({"spec": spec, "status": new}, {"spec": spec, "status": old}, causes)
    return causes


@pytest.mark.parametrize(
    "main",
    [{}, {"restartPolicy": "Always"}, {"restartPolicy": "OnFailure"}, rule("Restart"), rule("RestartAllContainers")],
    ids=["new-image", "always", "on-failure", "rule", "restart-all"],
)
def test_a_slow_restart_is_not_refused(tmp_path: Path, main: dict[str, Any]) -> None:
    async def steps(node: Bench) -> None:
        node.runtime = SlowRuntime(node.clock)
        node.start()
        spec = node.pod("p", containers=[container(**main), container("other")], restartPolicy="Never")["spec"]
        await node.running("p")
        ids = {c.name: c.id for c in await node.containers("p")}
        node.runtime.finish(ids["other"], 0)
        await asyncio.sleep(10)
        if main:
            node.runtime.finish(ids["main"], 42)
        else:
            changed = [container(image="busybox:2"), container("other")]
            await node.client.patch(resources.PODS, "p", {"spec": {"containers": changed}}, "default")
        await asyncio.sleep(20)
        assert (node.entry("p")["restartCount"], list(node.entry("p")["state"])) == (1, ["running"])
        calls = [c for c in node.client.calls if c.resource is resources.PODS and c.subresource == "status"]
        assert not refusals(spec, [call.body["status"] for call in calls])

    scenario(tmp_path, steps)


@pytest.mark.parametrize("main", [{}, {"restartPolicy": "Never"}, rule("Restart")])
def test_a_finished_container_cannot_be_reported_as_running(main: dict[str, Any]) -> None:
    spec = {"restartPolicy": "Never", "containers": [container(**main), container("other", restartPolicy="Always")]}
    states: tuple[dict[str, Any], ...] = ({"terminated": {"exitCode": 1}}, {"running": {}})
    assert len(refusals(spec, [{"containerStatuses": [{"name": "main", "state": state}]} for state in states])) == 1
