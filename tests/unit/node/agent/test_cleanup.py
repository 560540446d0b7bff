"""A deleted pod goes when it holds nothing any more. The rest is removed afterwards, whatever happens in between."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from node.agent.slots import MAX_CLEANUP_DELAY
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import ContainerRuntimeError, PodIdentity, SandboxConfig
from tests.unit.node.agent.bench import Bench, container, pod, scenario

_SLOW_TO_STOP = container(command=["sh", "-c", "trap; serve"])


async def _delete(node: Bench, name: str, grace_seconds: int = 30) -> None:
    await node.client.delete(resources.PODS, name, "default", grace_seconds=grace_seconds)


async def _leftovers(node: Bench) -> list[object]:
    folders = (node.config.data_dir / "pods").glob("*")
    return [
        *await node.runtime.sandboxes(),
        *await node.runtime.containers(),
        *await node.network.addresses(),
        *folders,
    ]


def test_a_pod_and_its_namesake_do_not_wait_for_a_removal_that_fails(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.pod("p", uid="old", volumes=[{"name": "v", "emptyDir": {"medium": "Memory"}}])
        node.start()
        await node.running("p")
        node.runtime.fail("remove_sandbox", ContainerRuntimeError("device or resource busy"), times=4)
        await _delete(node, "p")
        await node.until(lambda: not node.exists("p"), 1)
        assert not await node.containers()
        assert not await node.network.addresses()
        assert not node.mounter.mounted
        node.pod("p", uid="new")
        await node.until(lambda: node.status("p").get("phase") == "Running", 1)
        assert await node.runtime.sandboxes("old")
        await asyncio.sleep(60)
        assert [c.pod.uid for c in await node.containers(running=False)] == ["new"]
        assert [s.pod.uid for s in await node.runtime.sandboxes()] == ["new"]
        assert node.status("p")["phase"] == "Running"

    scenario(tmp_path, steps)


@pytest.mark.parametrize(
    ("spec", "annotations", "is_stopped"),
    [
        ({}, {}, False),
        ({"shareProcessNamespace": True}, {}, True),
        ({"containers": [container(resources={"limits": {"example.org/gpu": "1"}})]}, {}, True),
        ({}, {"k8s.v1.cni.cncf.io/networks": "storage"}, True),
    ],
)
def test_a_sandbox_that_holds_more_than_an_address_stops_before_its_pod_goes(
    tmp_path: Path, spec: dict[str, Any], annotations: dict[str, str], is_stopped: bool
) -> None:
    async def steps(node: Bench) -> None:
        document = pod("p", **spec)
        document["metadata"]["annotations"] = annotations
        node.client.put(resources.PODS, document)
        node.start()
        await node.running("p")
        await _delete(node, "p")
        await node.until(lambda: not node.exists("p"))
        assert [sandbox.ready for sandbox in await node.runtime.sandboxes()] == [not is_stopped]

    scenario(tmp_path, steps)


def test_a_cleanup_lets_other_work_go_first_but_not_for_ever(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.pod("quick", uid="quick")
        node.pod("slow", containers=[_SLOW_TO_STOP])
        node.start()
        await node.running("quick", "slow")
        await _delete(node, "slow", 600)
        await _delete(node, "quick")
        await asyncio.sleep(MAX_CLEANUP_DELAY - 1)
        assert not node.exists("quick")
        assert await node.runtime.sandboxes("quick")
        await asyncio.sleep(2)
        assert not await node.runtime.sandboxes("quick")

    scenario(tmp_path, steps)


def test_nothing_leaks_wherever_the_agent_is_killed(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        node.runtime = FakeRuntime(node.clock, 0.1)
        node.start()
        stages = set()
        for tenths in range(8):
            node.pod("p", uid=f"uid-{tenths}")
            await node.running("p")
            await _delete(node, "p")
            await asyncio.sleep(tenths / 10)
            await node.stop()
            stages.add((node.exists("p"), bool(await node.runtime.sandboxes())))
            node.start()
            await asyncio.sleep(5)
            assert not node.exists("p")
            assert not await _leftovers(node)
        assert stages == {(True, True), (False, True), (False, False)}

    scenario(tmp_path, steps)


def test_two_leftovers_of_one_name_do_not_wait_for_each_other(tmp_path):
    async def steps(node):
        for uid in ("first", "second"):
            await node.runtime.run_sandbox(SandboxConfig(PodIdentity(namespace="default", name="db-0", uid=uid)))
        node.start()
        await asyncio.sleep(120)
        assert await _leftovers(node) == []

    scenario(tmp_path, steps)
