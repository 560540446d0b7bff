"""Pods that are bound to the node although they do not fit."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from node.agent.state.model import SYSTEM_CRITICAL_PRIORITY
from tests.unit.node.agent.bench import NODE, Bench, container, scenario


def asking(name: str, amount: str) -> list[dict[str, Any]]:
    return [container(resources={"requests": {name: amount}, "limits": {name: amount}})]


def listening(**more: str) -> list[dict[str, Any]]:
    return [container(ports=[{"containerPort": 80, "hostPort": 80, **more}])]


@pytest.mark.parametrize(
    ("spec", "reason"),
    [
        ({"containers": asking("cpu", "9000")}, "OutOfcpu"),
        ({"containers": asking("memory", "1Pi")}, "OutOfmemory"),
        ({"overhead": {"ephemeral-storage": "9Pi"}}, "OutOfephemeral-storage"),
        ({"containers": asking("cpu", "9000"), "priority": SYSTEM_CRITICAL_PRIORITY}, None),
        ({"containers": asking("example.com/licence", "1")}, None),
        ({"containers": listening()}, "NodePorts"),
        ({"containers": listening(protocol="UDP")}, None),
        ({"containers": listening(hostIP="192.168.7.12")}, None),
        ({"nodeSelector": {"disk": "ssd"}}, "NodeAffinity"),
        ({"nodeSelector": {"kubernetes.io/hostname": NODE}, "os": {"name": "linux"}}, None),
        ({"os": {"name": "windows"}}, "PodOSNotSupported"),
        ({"securityContext": {"supplementalGroupsPolicy": "Strict"}}, "SupplementalGroupsPolicyNotSupported"),
    ],
)
def test_a_pod_that_does_not_fit_fails_with_the_reason(
    tmp_path: Path, spec: dict[str, Any], reason: str | None
) -> None:
    async def steps(node: Bench) -> None:
        node.start()
        node.pod("first", containers=listening(hostIP="192.168.7.11"))
        await node.running("first")
        node.pod("p", **spec)
        await asyncio.sleep(10)
        status = node.status("p")
        assert (status["phase"], status.get("reason")) == ("Failed" if reason else "Running", reason)
        if reason:
            assert node.reasons("p") == [reason]
            assert "containerStatuses" not in status
            assert len(await node.runtime.sandboxes()) == 1

    scenario(tmp_path, steps)


def test_admitted_resources_are_reserved_released_and_kept_across_restarts(tmp_path: Path) -> None:
    async def steps(node: Bench) -> None:
        for name in "abc":
            node.pod(name)
        node.start()
        await node.until(lambda: node.status("c").get("reason") == "OutOfpods")
        assert node.status("c")["message"].endswith("pods, requested: 1, used: 2, capacity: 2")
        await node.client.delete(resources.PODS, "a", "default", grace_seconds=0)
        node.pod("d")
        await node.running("b", "d")
        await node.stop()
        node.config = Bench(tmp_path, max_pods=1).config
        node.start()
        await asyncio.sleep(30)
        assert sorted(c.pod.name for c in await node.containers()) == ["b", "d"]

    scenario(tmp_path, steps, max_pods=2)


def test_an_advertised_extended_resource_is_allocatable_until_it_is_withdrawn(tmp_path: Path) -> None:
    dongle = "example.com/dongle"

    async def steps(node: Bench) -> None:
        async def advertise(amount: str | None) -> None:
            patch = {"status": {"capacity": {dongle: amount}}}
            await node.client.patch(resources.NODES, NODE, patch, subresource="status")
            await node.until(lambda: node.client.all(resources.NODES)[0]["status"]["allocatable"].get(dongle) == amount)

        await node.start().ready()
        await advertise("3")
        for name in "ab":
            node.pod(name, containers=asking(dongle, "2"))
        await node.until(lambda: node.status("b").get("reason") == f"OutOf{dongle}")
        await node.running("a")
        await advertise(None)

    scenario(tmp_path, steps)
