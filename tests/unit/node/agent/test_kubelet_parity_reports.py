"""What a kubelet reports of resizes, init and ephemeral containers and pull secrets."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from kybern.api import quantity, resources
from tests.unit.node.agent.bench import NODE, Bench, container, pod, scenario


def asking(memory: str) -> dict[str, Any]:
    return {"containers": [container(resources={"requests": {"memory": memory}})]}


def test_a_resize_that_can_never_fit_defers_no_other(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        for name in ("greedy", "modest"):
            node.pod(name, **asking("1Mi"))
        await node.running("greedy", "modest")
        await node.stop()
        for name, memory in (("greedy", "900000Gi"), ("modest", "2Mi")):
            await node.client.patch(resources.PODS, name, {"spec": asking(memory)}, "default")
        node.start()
        await node.until(lambda: "ResizeCompleted" in node.reasons("modest"))
        assert "ResizeDeferred" not in node.reasons("modest")

    scenario(tmp_path, steps)


def test_the_eviction_threshold_defers_a_resize_and_does_not_make_it_infeasible(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", **asking("1Mi"))
        await node.running("p")
        memory = quantity.whole((node.client.read(resources.NODES, NODE) or {})["status"]["capacity"]["memory"])
        for more, reason in ((0, "Deferred"), (1, "Infeasible")):
            await node.client.patch(resources.PODS, "p", {"spec": asking(str(memory + more))}, "default")
            await asyncio.sleep(5)
            assert node.condition("p", "PodResizePending")["reason"] == reason
        assert node.condition("p", "PodResizePending")["message"].endswith(f"capacity: {memory}")

    scenario(tmp_path, steps)


def test_an_ephemeral_container_has_empty_resources_and_is_not_called_started(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", ephemeralContainers=[container("debug")])
        await node.running("p")
        (entry,) = node.status("p")["ephemeralContainerStatuses"]
        assert (entry["resources"], entry["ready"], entry.get("started")) == ({}, False, None)

    scenario(tmp_path, steps)


def test_the_event_of_a_missing_pull_secret_is_about_the_pod(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container(imagePullPolicy="Always")], imagePullSecrets=[{"name": "absent"}])
        await asyncio.sleep(5)
        paths = {e["reason"]: e["involvedObject"].get("fieldPath", "") for e in node.client.all(resources.EVENTS)}
        assert (paths["FailedToRetrieveImagePullSecret"], paths["Pulling"]) == ("", "spec.containers{main}")

    scenario(tmp_path, steps)


def test_containers_go_on_waiting_if_the_init_container_succeeds_only_when_it_is_stopped(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        document = pod("p", container(), initContainers=[container("first", ["sh", "-c", "trap; serve"])])
        document["metadata"]["finalizers"] = ["batch.kubernetes.io/job-tracking"]
        node.client.put(resources.PODS, document)
        await asyncio.sleep(5)
        await node.client.delete(resources.PODS, "p", "default", grace_seconds=30)
        await asyncio.sleep(0.5)
        node.runtime.finish((await node.containers("p"))[0].id, 0)
        for _ in range(2):
            await asyncio.sleep(10)
            assert (node.status("p")["phase"], node.condition("p", "Initialized")["status"]) == ("Failed", "True")
            assert node.entry("p")["state"] == {"waiting": {"reason": "PodInitializing"}}
            await node.stop()
            node.start()

    scenario(tmp_path, steps)


def test_a_resize_before_the_start_is_reported_once_if_the_agent_was_down(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", initContainers=[container("first", resources={"limits": {"cpu": "1"}})], **asking("1Mi"))
        await asyncio.sleep(5)
        for memory, count in (("1Mi", 0), ("2Mi", 1), ("2Mi", 1)):
            await node.stop()
            await node.client.patch(resources.PODS, "p", {"spec": asking(memory)}, "default")
            node.start()
            await asyncio.sleep(5)
            assert node.reasons("p").count("ResizeCompleted") == count

    scenario(tmp_path, steps)
