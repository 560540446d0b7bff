"""What a kubelet reports and does around init containers, hooks, resizes and evictions, also across a restart."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from kybern.config.rules.thresholds import IMAGE_INODES, MEMORY, NODE_DISK, NODE_INODES, PIDS, parse
from node.agent.eviction.manager import PodUsage, SignalObservation, storage_message
from node.agent.state.restarts import with_exit_reasons
from node.agent.status.images import node_images, repository_digest
from node.runtime.interface import Image
from tests.unit.node.agent import facts
from tests.unit.node.agent.bench import NODE, Bench, container, pod, scenario
from tests.unit.node.agent.facts import NOW, exited

DIGEST = "sha256:" + "a" * 64


def test_failed_init_container_leaves_the_pod_uninitialized(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        inits = [container("check", ["false"]), container("later", ["true"])]
        node.pod("p", initContainers=inits, restartPolicy="Never")
        await node.until(lambda: node.status("p").get("phase") == "Failed")
        for _ in range(2):
            await asyncio.sleep(5)
            assert node.condition("p", "Initialized")["status"] == "False"
            assert node.condition("p", "Initialized")["message"] == "containers with incomplete status: [check later]"
            for name in ("later", "main"):
                assert node.entry("p", name)["state"] == {"waiting": {"reason": "PodInitializing"}}
            await node.stop()
            node.start()

    scenario(tmp_path, steps)


def test_post_start_hook_runs_again_after_an_agent_restart_and_holds_readiness_back(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container(lifecycle={"postStart": {"sleep": {"seconds": 60}}})])
        await asyncio.sleep(10)
        for wait, ready in ((55, "False"), (65, "True"), (5, "True")):
            await node.stop()
            node.start()
            await asyncio.sleep(wait)
            assert node.condition("p", "Ready")["status"] == ready
        assert node.entry("p")["restartCount"] == 0

    scenario(tmp_path, steps)


def test_restart_for_a_failed_probe_goes_on_after_an_agent_restart(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        probe = {"exec": {"command": ["true"]}, "failureThreshold": 1}
        node.pod("p", containers=[container(livenessProbe=probe, lifecycle={"preStop": {"sleep": {"seconds": 20}}})])
        await node.running("p")
        node.prober.bad.add("main")
        await node.until(lambda: "Killing" in node.reasons("p"))
        await node.stop()
        node.prober.bad.clear()
        node.start()
        await node.until(lambda: node.entry("p")["restartCount"] == 1, 60)

    scenario(tmp_path, steps)


def test_eviction_goes_on_after_an_agent_restart(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container(command=["sh", "-c", "trap '' TERM; httpd"])])
        await node.running("p")
        plenty = node.measure.left
        node.measure.left = plenty | {MEMORY: SignalObservation(0, 2**34)}
        await node.until(lambda: node.status("p").get("reason") == "Evicted")
        await node.stop()
        assert node.status("p")["phase"] == "Running"
        node.measure.left = plenty
        node.start()
        await node.until(lambda: node.status("p")["phase"] == "Failed")
        assert node.status("p")["reason"] == "Evicted"

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("memory", "granted"), [("900000Gi", "50Mi"), ("60Mi", "60Mi")])
def test_resize_before_the_first_start_needs_room(tmp_path: Path, memory: str, granted: str) -> None:
    def main(amount: str) -> dict[str, Any]:
        return container(resources={"requests": {"memory": amount}})

    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", initContainers=[container("first", ["sleep", "20"])], containers=[main("50Mi")])
        await asyncio.sleep(5)
        await node.client.patch(resources.PODS, "p", {"spec": {"containers": [main(memory)]}}, "default")
        await asyncio.sleep(5)
        await node.stop()
        node.start()
        await node.running("p")
        assert node.entry("p")["allocatedResources"] == node.entry("p")["resources"]["requests"] == {"memory": granted}
        assert node.condition("p", "PodResizePending").get("reason") == (None if memory == granted else "Infeasible")

    scenario(tmp_path, steps)


def test_restarted_container_finds_the_current_config_map(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.client.put(resources.CONFIG_MAPS, {"metadata": {"name": "c", "namespace": "default"}, "data": {"k": "1"}})
        uid = node.pod("p", volumes=[{"name": "v", "configMap": {"name": "c"}}])["metadata"]["uid"]
        await node.running("p")
        await node.client.patch(resources.CONFIG_MAPS, "c", {"data": {"k": "2"}}, "default")
        await asyncio.sleep(1)
        node.runtime.finish((await node.containers("p"))[0].id, 1)
        await node.until(lambda: node.entry("p")["restartCount"] == 1, 10)
        assert (tmp_path / "pods" / uid / "volumes/v/k").read_text() == "2"

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("signal", "resource", "condition"),
    [(NODE_INODES, "inodes", "DiskPressure"), (IMAGE_INODES, "inodes", "DiskPressure"), (PIDS, "pids", "PIDPressure")],
)
def test_eviction_for_inodes_and_pids(tmp_path: Path, signal: str, resource: str, condition: str) -> None:
    async def steps(node: Bench) -> None:
        def pressure() -> bool:
            conditions = (node.client.read(resources.NODES, NODE) or {})["status"]["conditions"]
            return any(c["type"] == condition and c["status"] == "True" for c in conditions)

        node.start()
        node.pod("greedy")
        node.pod("modest")
        await node.running("greedy", "modest")
        node.measure.used = {"greedy": (900, {}), "modest": (5, {})}
        node.measure.left[signal] = SignalObservation(40, 1000)
        await node.until(lambda: node.status("greedy")["phase"] == "Failed")
        del node.measure.left[signal]
        assert node.status("greedy")["message"].startswith(f"The node was low on resource: {resource}. ")
        assert pressure()
        await node.until(lambda: not pressure(), 60)
        assert node.status("modest")["phase"] == "Running"

    scenario(tmp_path, steps, eviction={NODE_DISK: "1", "imagefs.available": "1", PIDS: "10%"})


def test_inodes_are_watched_with_their_disk() -> None:
    assert parse("eviction", {}) == {}
    assert parse("eviction", {NODE_DISK: "10%"})[NODE_INODES].least(1000) == 50
    assert parse("eviction", {NODE_DISK: "10%", NODE_INODES: "0%"})[NODE_INODES].least(1000) == 0


@pytest.mark.parametrize(
    ("code", "grace_left", "reason"),
    [
        (137, None, "OOMKilled"),
        (1, None, "OOMKilled"),
        (143, None, "Error"),
        (137, 10, "OOMKilled"),
        (137, 0, "Error"),
        (1, 10, "Error"),
    ],
)
def test_oom_killed_is_not_the_reason_of_a_later_stop(code: int, grace_left: int | None, reason: str) -> None:
    ended = replace(exited(code=code), reason="OOMKilled", finished_at=NOW)
    kill_times = {} if grace_left is None else {ended.id: NOW + timedelta(seconds=grace_left)}
    assert with_exit_reasons([ended], kill_times)[0].reason == reason


def test_image_id_names_the_repository_of_the_pod() -> None:
    digests = [f"a.test/app@{DIGEST}", f"b.test/app@{DIGEST}"]
    assert repository_digest("b.test/app:1", digests) == digests[1]
    assert repository_digest("retagged:1", digests) == digests[0]
    assert repository_digest(f"app:1@{DIGEST}", ()) == f"docker.io/library/app@{DIGEST}"
    assert repository_digest("loaded:1", ()) == ""


def test_node_lists_its_largest_images(tmp_path: Path) -> None:
    listed = node_images(Image(str(size), (f"app:{size}",), (), size) for size in range(60))
    assert [image["sizeBytes"] for image in listed] == list(range(59, 9, -1))

    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p")
        await asyncio.sleep(60)
        (image,) = (node.client.read(resources.NODES, NODE) or {})["status"]["images"]
        assert "busybox:1" in image["names"]

    scenario(tmp_path, steps)


def test_pod_that_is_deleted_before_it_starts_ends_as_failed(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        document = pod("p", container(image="absent:1", imagePullPolicy="Never"))
        document["metadata"]["finalizers"] = ["batch.kubernetes.io/job-tracking"]
        node.client.put(resources.PODS, document)
        await node.until(lambda: "Failed" in node.reasons("p"))
        await node.client.delete(resources.PODS, "p", "default")
        await node.until(lambda: node.status("p")["phase"] == "Failed")
        assert node.entry("p")["state"]["terminated"]["reason"] == "ContainerStatusUnknown"
        assert node.condition("p", "PodReadyToStartContainers")["status"] == "False"

    scenario(tmp_path, steps)


def test_eviction_for_a_pods_own_limit_is_no_disruption_and_frees_its_layers(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container(resources={"limits": {"ephemeral-storage": "1Mi"}})])
        await node.running("p")
        node.measure.used = {"p": (2**21, {})}
        await node.until(lambda: node.status("p")["phase"] == "Failed")
        await asyncio.sleep(5)
        assert not node.condition("p", "DisruptionTarget")
        assert not await node.containers("p", running=False)
        assert node.entry("p")["state"]["terminated"]["exitCode"] == 143

    scenario(tmp_path, steps)


def test_mirror_of_a_static_pod_that_was_removed_meanwhile_goes_after_a_restart(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        await node.until(lambda: node.exists("p-n1"))
        await node.stop()
        (folder / "p.json").unlink()
        node.start()
        await node.until(lambda: not node.exists("p-n1"), 10)

    (folder := tmp_path / "manifests").mkdir()
    manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [container()]}}
    (folder / "p.json").write_text(json.dumps(manifest))
    scenario(tmp_path, steps, static_pods=folder)


def test_status_lists_volume_mounts(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        mount = {"name": "v", "mountPath": "/v", "readOnly": True}
        node.pod("p", containers=[container(volumeMounts=[mount])], volumes=[{"name": "v", "emptyDir": {}}])
        await node.running("p")
        assert node.entry("p")["volumeMounts"] == [{**mount, "recursiveReadOnly": "Disabled"}]

    scenario(tmp_path, steps)


def test_missing_config_map_of_a_variable_is_an_event(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("p", containers=[container(envFrom=[{"configMapRef": {"name": "absent"}}])])
        await node.until(lambda: "Failed" in node.reasons("p"))

    scenario(tmp_path, steps)


def test_storage_limits_of_sidecars_count_and_containers_without_one_add_nothing() -> None:
    limited = {"image": "i", "resources": {"limits": {"ephemeral-storage": "1Mi"}}}
    sidecar = {"name": "side", "restartPolicy": "Always", **limited}
    manifest = facts.pod({"name": "a", **limited}, {"name": "b", "image": "i"}, initContainers=[sidecar])
    assert storage_message(PodUsage(manifest, {"b": 2**21}, {})) == ""
    assert storage_message(PodUsage(manifest, {"b": 2**22}, {})).endswith("limit of containers 2Mi. ")
    assert storage_message(PodUsage(manifest, {"side": 2**21}, {})).startswith("Container side exceeded")


def test_finished_pod_has_no_pending_resize(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        small, huge = (container(resources={"requests": {"memory": size}}) for size in ("1Mi", "900000Gi"))
        node.pod("p", containers=[small], restartPolicy="Never")
        await node.running("p")
        await node.client.patch(resources.PODS, "p", {"spec": {"containers": [huge]}}, "default")
        await node.until(lambda: bool(node.condition("p", "PodResizePending")))
        node.runtime.finish((await node.containers("p"))[0].id, 1)
        await node.until(lambda: node.status("p")["phase"] == "Failed")
        assert not node.condition("p", "PodResizePending")

    scenario(tmp_path, steps)
