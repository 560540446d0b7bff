"""Nodes, routes and load balancers of a cloud whose provider runs in a process of its own."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.types.cluster import CLOUD_UNINITIALIZED
from kybern.client.controller import ControllerContext
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import SystemClock
from kybern.config.models import Cluster, ControllersConfig
from master.controllers.cloud.nodes import CloudNodeController
from master.controllers.main import TABLE, run_controllers
from master.controllers.network.load_balancers import LoadBalancerController
from tests.background import background
from tests.waiting import eventually_async


@pytest.fixture
def folder() -> Iterator[Path]:
    # (The path of a socket has at most 107 characters.)
    with tempfile.TemporaryDirectory() as directory:
        yield Path(directory)


def node(name: str, number: int, *, ready: bool) -> dict[str, Any]:
    return {
        "metadata": {"name": name},
        "spec": {
            "podCIDR": f"10.244.{number}.0/24",
            "podCIDRs": [f"10.244.{number}.0/24"],
            "taints": [{"key": CLOUD_UNINITIALIZED, "value": "true", "effect": "NoSchedule"}],
        },
        "status": {
            "addresses": [{"type": "InternalIP", "address": f"192.168.7.{number}"}],
            "conditions": [{"type": "Ready", "status": str(ready)}],
        },
    }


def lose_machine(state: Path, name: str) -> None:
    state.with_name(f"{name}.gone").touch()


async def until(holds: Callable[[], Any]) -> None:
    await eventually_async(holds, timeout=120)


async def scenario(folder: Path, state: Path) -> None:
    client = FakeClient(SystemClock())
    for number, name in enumerate(("n1", "n2"), start=1):
        client.put(resources.NODES, node(name, number, ready=name == "n1"))
    client.put(
        resources.SERVICES,
        {
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80, "nodePort": 30080, "protocol": "TCP"}]},
        },
    )
    informers = Informers(client)
    context = ControllerContext(client, informers, Cluster(cloud_provider=f"unix://{folder}/cloud.sock"))
    config = ControllersConfig(sorted(TABLE.keys() - {CloudNodeController.name, LoadBalancerController.name}))

    def read(kind: str) -> dict[str, Any]:
        entries: dict[str, Any] = json.loads(state.read_text())[kind]
        return entries

    def entries(name: str) -> dict[str, Any]:
        return client.read(resources.NODES, name) or {}

    def events(reason: str) -> list[str]:
        return [event["message"] for event in client.all(resources.EVENTS) if event["reason"] == reason]

    def ingress() -> Any:
        service = client.read(resources.SERVICES, "web", "default") or {}
        return (service.get("status", {}).get("loadBalancer") or {}).get("ingress")

    async with background(run_controllers(context, ca_pem=b"", config=config), informers.run()):
        await until(lambda: all(not entries(name)["spec"].get("taints") for name in ("n1", "n2")))
        assert entries("n1")["spec"]["providerID"] == "test://n1"
        assert entries("n1")["metadata"]["labels"]["topology.kubernetes.io/zone"] == "a"
        assert {"type": "ExternalIP", "address": "203.0.113.1"} in entries("n1")["status"]["addresses"]
        await until(lambda: read("routes") == {f"n{n}": [f"192.168.7.{n}", f"10.244.{n}.0/24"] for n in (1, 2)})
        # It failed at first, said so, and was asked again.
        await until(lambda: ingress() == [{"ip": "203.0.113.9", "ipMode": "Proxy"}])
        await until(lambda: any("no quota left" in message for message in events("SyncLoadBalancerFailed")))
        await until(lambda: [b["nodes"] for b in read("balancers").values()] == [["test://n1"]])
        # A silent node whose machine is gone goes too, with its route.
        lose_machine(state, "n2")
        await until(lambda: not entries("n2") and list(read("routes")) == ["n1"])
        await client.delete(resources.SERVICES, "web", "default")
        await until(lambda: not read("balancers") and client.read(resources.SERVICES, "web", "default") is None)


def test_external_cloud_provider(folder: Path) -> None:
    state = folder / "state.json"
    state.write_text(json.dumps({"machines": {"n1": "a", "n2": "b"}, "routes": {"gone": []}, "balancers": {}}))
    command = [sys.executable, "-m", "tests.integration.cloud_provider", f"{folder}/cloud.sock", str(state)]
    with subprocess.Popen(command, cwd=Path(__file__).parents[3]) as process:
        try:
            asyncio.run(scenario(folder, state))
        finally:
            process.kill()
