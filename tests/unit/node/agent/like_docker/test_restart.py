"""A container that runs as in Docker keeps its files when it restarts, and runs the hooks of Compose."""

from __future__ import annotations

import asyncio
import errno
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kybern import linux
from kybern.api import resources
from kybern.api.records.compose import docker_extras, finished_pods, like_docker, restart_requests
from node.agent.pod.executor import ActionExecutor
from node.runtime.interface import ContainerRuntimeError, ProcessOptions
from tests.unit.node.agent.bench import Bench, container, pod, scenario

LIKE_DOCKER = {like_docker.ANNOTATION: json.dumps({"containers": {"main": {}}})}
HOOKED = {"postStart": {"sleep": {"seconds": 0}}, "preStop": {"sleep": {"seconds": 0}}}


async def begin(node: Bench, annotations: dict[str, str] = LIKE_DOCKER, *, keeps: bool = True, **fields: Any) -> None:
    root = node.config.data_dir / "image"
    (root / "etc").mkdir(parents=True)
    (root / "etc/passwd").write_text("toor:x:0:0::/:\napp:x:999:998::/:\n")
    (root / "etc/group").write_text("staff:x:50:\n")
    node.runtime.image_roots[node.runtime.add_image("busybox:1").id] = root
    node.runtime.upper_folders = node.config.data_dir / "upper" if keeps else None
    node.start()
    document = pod("p", container(**fields))
    document["metadata"]["annotations"] = annotations
    node.client.put(resources.PODS, document)
    await node.until(lambda: "containerID" in node.entry("p"))
    if keeps:
        (folder(node) / "order").write_text("17")


def with_hooks(**hooks: list[dict[str, Any]]) -> dict[str, str]:
    return LIKE_DOCKER | {docker_extras.ANNOTATION: json.dumps({key: {"main": each} for key, each in hooks.items()})}


def current_id(node: Bench) -> str:
    return str(node.entry("p")["containerID"].partition("://")[2])


def folder(node: Bench) -> Path:
    return node.config.data_dir / "upper" / current_id(node)


async def files_after(node: Bench, restarts: int) -> list[str]:
    await node.until(lambda: node.entry("p")["restartCount"] == restarts and node.entry("p")["ready"], 400)
    return [file.name for file in folder(node).iterdir()]


async def request(node: Bench, name: str = "p", **more: Any) -> None:
    text = json.dumps({"containers": [node.entry("p")["containerID"]], **more})
    patch = {"metadata": {"annotations": {restart_requests.ANNOTATION: text}}}
    await node.client.patch(resources.PODS, name, patch, "default")


@pytest.mark.parametrize(("annotations", "files"), [(LIKE_DOCKER, ["order"]), ({}, [])])
def test_files_outlive_crashes_and_a_reboot_unless_the_pod_is_plain(tmp_path: Path, annotations, files) -> None:
    async def steps(node: Bench) -> None:
        await begin(node, annotations)
        for restarts in (1, 2, 3):
            node.runtime.finish(current_id(node), 1)
            assert await files_after(node, restarts) == files
        await node.stop()
        node.runtime.restore(kill=True)
        node.start()
        assert await files_after(node, 4) == files

    scenario(tmp_path, steps)


def test_a_restart_keeps_the_image_although_its_tag_has_moved(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await begin(node)
        [first] = await node.containers("p")
        images = node.runtime._images
        images[first.image_id] = replace(images["busybox:1"], tags=())
        images["busybox:1"] = replace(images["busybox:1"], id="sha256:" + "1" * 64)
        node.runtime.finish(first.id, 1)
        assert await files_after(node, 1) == ["order"]
        assert [each.image_id for each in await node.containers("p")] == [first.image_id]

    scenario(tmp_path, steps)


def test_another_image_begins_with_its_own_files(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await begin(node)
        patch = {"spec": {"containers": [container(image="busybox:2")]}}
        await node.client.patch(resources.PODS, "p", patch, "default")
        assert await files_after(node, 1) == []

    scenario(tmp_path, steps)


def test_a_start_that_fails_loses_no_file(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await begin(node)
        node.runtime.fail("start_container", ContainerRuntimeError("no"), times=2)
        node.runtime.finish(current_id(node), 1)
        assert await files_after(node, 1) == ["order"]

    scenario(tmp_path, steps)


@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("is_exchanged", [False, True])
def test_an_agent_that_dies_halfway_loses_no_file(tmp_path: Path, monkeypatch, is_exchanged, reboots) -> None:
    async def steps(node: Bench) -> None:
        await begin(node)
        reached, exchange = asyncio.Event(), linux.exchange

        async def hang(_: str) -> None:
            reached.set()
            await asyncio.Event().wait()

        with monkeypatch.context() as patch:
            patch.setattr(node.runtime, "start_container", hang)
            patch.setattr(linux, "exchange", exchange if is_exchanged else lambda *_: None)
            node.runtime.finish(current_id(node), 1)
            await reached.wait()
            await node.stop()
        node.runtime.restore(kill=reboots)
        node.start()
        assert await files_after(node, 2 if reboots else 1) == ["order"]

    scenario(tmp_path, steps)


def test_a_full_disk_delays_the_start_and_loses_no_file(tmp_path: Path, monkeypatch) -> None:
    def refuse(*_: Path) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    async def steps(node: Bench) -> None:
        await begin(node)
        with monkeypatch.context() as patch:
            patch.setattr(linux, "exchange", refuse)
            node.runtime.finish(current_id(node), 1)
            await node.until(lambda: "No space left" in str(node.entry("p")["state"]))
            await asyncio.sleep(60)
            assert not await node.containers("p")
        assert await files_after(node, 1) == ["order"]

    scenario(tmp_path, steps)


def test_a_request_restarts_once_at_once_and_uses_up_no_try(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await begin(node, LIKE_DOCKER | {finished_pods.RESTART: "on-failure", finished_pods.MAX_RESTARTS: "1"})
        for restarts in (1, 2):
            await request(node)
            async with asyncio.timeout(5):
                assert await files_after(node, restarts) == ["order"]
        assert node.entry("p")["lastState"]["terminated"]["reason"] == restart_requests.RESTARTED
        await node.stop()
        node.start()
        await asyncio.sleep(30)
        node.runtime.finish(current_id(node), 1)
        assert await files_after(node, 3) == ["order"]

    scenario(tmp_path, steps)


def test_a_container_is_unready_before_its_stop_and_gets_the_requested_grace(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await begin(node, lifecycle={"preStop": {"sleep": {"seconds": 20}}})
        await node.running("p")
        await request(node, graceSeconds=3)
        await node.until(lambda: not node.entry("p")["ready"], 2)
        assert "running" in node.entry("p")["state"]
        await node.until(lambda: node.entry("p")["restartCount"] == 1, 8)

    scenario(tmp_path, steps)


@pytest.mark.parametrize("case", ["plain pod", "no overlay", "another pod's request"])
def test_a_request_is_ignored(tmp_path: Path, case: str) -> None:
    async def steps(node: Bench) -> None:
        await begin(node, {} if case == "plain pod" else LIKE_DOCKER, keeps=case != "no overlay")
        other = pod("q")
        other["metadata"]["annotations"] = LIKE_DOCKER
        node.client.put(resources.PODS, other)
        await node.running("p", "q")
        await request(node, "q" if case == "another pod's request" else "p")
        await asyncio.sleep(60)
        assert (node.entry("p")["restartCount"], node.entry("p")["ready"]) == (0, True)
        assert ("UnlikeDocker" in node.reasons("p")) == (case == "no overlay")

    scenario(tmp_path, steps)


def test_hooks_run_with_their_options_at_commands_and_not_after_a_crash(tmp_path: Path) -> None:
    first = {"command": ["true", "$(A)"], "user": "app:staff", "environment": {"B": "$(A)"}, "workingDir": "/w"}
    annotations = with_hooks(postStart=[first, {"command": ["true"]}], preStop=[{"command": ["echo"], "user": "999"}])
    at_start = [(["true", "a"], ProcessOptions((999, 50), {"B": "a"}, "/w")), (["true"], ProcessOptions())]

    async def steps(node: Bench) -> None:
        await begin(node, annotations, lifecycle=HOOKED, env=[{"name": "A", "value": "a"}])
        await files_after(node, 0)
        node.runtime.finish(current_id(node), 1)
        await files_after(node, 1)
        assert node.runtime.commands == at_start
        await request(node)
        await files_after(node, 2)
        assert node.runtime.commands == [*at_start, (["echo"], ProcessOptions((999, 998))), *at_start]

    scenario(tmp_path, steps)


@pytest.mark.parametrize("user", ["0", "toor", "00"])
def test_a_hook_cannot_be_root_in_a_container_that_must_not(tmp_path: Path, user: str) -> None:
    async def steps(node: Bench) -> None:
        context = {"runAsNonRoot": True, "runAsUser": 999}
        await begin(
            node, with_hooks(postStart=[{"command": ["true"], "user": user}]), lifecycle=HOOKED, securityContext=context
        )
        await node.until(lambda: node.entry("p")["restartCount"] == 2, 60)
        assert "FailedPostStartHook" in node.reasons("p")
        assert not node.runtime.commands

    scenario(tmp_path, steps)


def test_reboots_do_not_use_up_the_restarts(tmp_path):
    async def steps(node):
        await begin(node, LIKE_DOCKER | {finished_pods.RESTART: "on-failure", finished_pods.MAX_RESTARTS: "2"})
        await files_after(node, 0)
        for restarts in (1, 2):
            await node.stop()
            node.runtime.restore(kill=True)
            node.start()
            await files_after(node, restarts)
        node.runtime.finish(current_id(node), 1)
        await asyncio.sleep(900)
        assert node.entry("p")["ready"]

    scenario(tmp_path, steps)


@pytest.mark.parametrize(("case", "times"), [("alone", 1), ("plain", 0), ("host network", 0), ("beside another", 0)])
def test_a_restarted_container_finds_its_ports_free(tmp_path: Path, case: str, times: int) -> None:
    async def steps(node: Bench) -> None:
        await begin(node)
        document = pod("q", container(), *([container("other")] if case == "beside another" else ()))
        document["metadata"]["annotations"] = {} if case == "plain" else LIKE_DOCKER
        document["spec"]["hostNetwork"] = case == "host network"
        node.client.put(resources.PODS, document)
        await node.running("q")
        assert not node.network.forgotten
        node.runtime.finish(node.entry("q")["containerID"].partition("://")[2], 1)
        await node.until(lambda: node.entry("q")["restartCount"] == 1, 400)
        assert len(node.network.forgotten) == times

    scenario(tmp_path, steps)


def test_the_network_of_a_sandbox_that_has_died_during_a_start_is_left_alone(tmp_path: Path, monkeypatch) -> None:
    """Its path has the number of a process, which may be another pod's or the host's by now."""

    async def steps(node: Bench) -> None:
        await begin(node)
        await node.running("p")
        [sandbox] = await node.runtime.sandboxes()

        async def slowly(_: ActionExecutor) -> None:
            monkeypatch.undo()
            node.runtime.kill_sandbox(sandbox.id)
            await asyncio.sleep(30)

        monkeypatch.setattr(ActionExecutor, "_refresh_for_start", slowly)
        node.runtime.finish(node.entry("p")["containerID"].partition("://")[2], 1)
        await node.until(lambda: node.entry("p")["restartCount"] >= 1, 400)
        assert sandbox.network_namespace not in node.network.forgotten

    scenario(tmp_path, steps)


def test_a_requested_restart_does_not_count_as_a_crash(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        await begin(node)
        await request(node)
        await files_after(node, 1)
        node.runtime.finish(current_id(node), 1)
        async with asyncio.timeout(5):
            await files_after(node, 2)

    scenario(tmp_path, steps)
