"""Indexed jobs on a served cluster: creating them, ending their pods and reading the outcome."""

from __future__ import annotations

from typing import Any

from kybern.api import resources
from tests.integration.control.served import ServedWorld
from tests.integration.control.workloads import JOBS
from tests.unit.master.cluster import NAMESPACE

INDEX = "batch.kubernetes.io/job-completion-index"


async def create(world: ServedWorld, completions: int, restart: str = "Never", **spec: Any) -> None:
    containers = [{"name": "main", "image": "stays"}]
    pod = {"spec": {"containers": containers, "restartPolicy": restart}}
    job = {"completionMode": "Indexed", "completions": completions, "parallelism": completions, "template": pod}
    await world.client.create(JOBS, {"metadata": {"name": "job"}, "spec": {**job, **spec}}, NAMESPACE)
    await world.until(lambda: len(world.ready()) == completions)


def running(world: ServedWorld, index: int) -> dict[str, Any] | None:
    return next((p for p in world.ready() if p["metadata"]["annotations"][INDEX] == str(index)), None)


async def end(world: ServedWorld, index: int, code: int, *conditions: dict[str, Any]) -> None:
    """The pod of an index ends with a code."""
    await world.until(lambda: running(world, index) is not None)
    pod = running(world, index)
    assert pod is not None
    ended = {"exitCode": code, "reason": "Error" if code else "Completed"}
    entry = {
        "name": "main", "image": "stays", "imageID": "", "ready": False, "restartCount": 0,
        "state": {"terminated": ended},
    }  # fmt: skip
    status = {"phase": "Failed" if code else "Succeeded", "containerStatuses": [entry], "conditions": list(conditions)}
    name = pod["metadata"]["name"]
    await world.client.patch(resources.PODS, name, {"status": status}, NAMESPACE, subresource="status")
    await world.until(lambda: running(world, index) != pod)


def status(world: ServedWorld) -> dict[str, Any]:
    document = world.client.read(JOBS, "job", NAMESPACE)
    assert document is not None
    return dict(document["status"])


def outcome(world: ServedWorld) -> dict[str, str]:
    return {c["type"]: c.get("reason", "") for c in status(world).get("conditions") or () if c["status"] == "True"}
