"""An agent on a real runtime and real mounts, with the API in memory. Every test runs on Docker and on containerd."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import uvloop

from kybern.api import resources
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import SystemClock
from kybern.config.models import NodeConfig, Tls
from node.agent.agent import Agent
from node.network.interface import FakePodNetwork
from node.runtime.interface import Runtime
from tests.lab.containerd import containerd
from tests.lab.engine import engine
from tests.lab.runtime.backends import Backend, config_of, runtime_on
from tests.waiting import eventually_async

TIMEOUT = 90.0
WAIT = "trap 'exit 0' TERM; sleep 1000 & wait"


def shell(script: str, **more: Any) -> dict[str, Any]:
    """A container that runs a script."""
    base = {"name": "main", "image": "busybox", "imagePullPolicy": "Never"}
    return {**base, "command": ["sh", "-c"], "args": [script], **more}


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"uvloop": uvloop.new_event_loop}


@pytest.fixture(scope="package", params=["docker", "containerd"])
def backend(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with engine() if request.param == "docker" else containerd() as runtime_backend:
        runtime_backend.load_busybox()
        yield runtime_backend


class Node:
    """One node; `start` and `kill` its agent at will."""

    def __init__(self, backend: Backend, data_dir: Path) -> None:
        self._backend, self._logs = backend, data_dir / "log/pods"
        self.clock = SystemClock()
        self.client = FakeClient(self.clock)
        nothing = Path("none")
        self.config = NodeConfig(
            name="n1",
            address="192.168.7.11",
            agent_address="192.168.7.11:10250",
            masters=[],
            tls=Tls(nothing, nothing, nothing),
            data_dir=data_dir,
            kubelet_dir=backend.folder / "kubelet",
            runtime=config_of(backend, self._logs),
            # However full this machine's disk is.
            eviction={},
        )
        self.agent: Agent
        self.runtime: Runtime | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self._network = FakePodNetwork("10.244.77.0/24")

    def start(self, **settings: Any) -> Runtime:
        informers = Informers(self.client)
        self.runtime = runtime_on(self._backend, self._logs)
        config = NodeConfig(**{name: getattr(self.config, name) for name in NodeConfig.__annotations__} | settings)
        self.agent = Agent(config, self.client, self.clock, self.runtime, self._network, informers)
        self._tasks = [asyncio.create_task(informers.run()), asyncio.create_task(self.agent.run())]
        return self.runtime

    async def kill(self) -> None:
        for task in self._tasks:
            task.cancel()
        for task in self._tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task
        self._tasks = []
        if self.runtime is not None:
            await self.runtime.close()

    def pod(self, name: str, *containers: dict[str, Any], **spec: Any) -> str:
        """Bind a pod to the node; returns its uid."""
        body = {"nodeName": "n1", "terminationGracePeriodSeconds": 1, "containers": list(containers), **spec}
        document = {"metadata": {"name": name, "namespace": "default"}, "spec": body}
        return str(self.client.put(resources.PODS, document)["metadata"]["uid"])

    def status(self, name: str) -> dict[str, Any]:
        document = self.client.read(resources.PODS, name, "default") or {}
        status: dict[str, Any] = document.get("status", {})
        return status

    def waits(self, name: str) -> str:
        """Why the pod's first container does not run."""
        entries = self.status(name).get("containerStatuses", [{}])
        return str(entries[0].get("state", {}).get("waiting", {}).get("message", ""))

    async def says(self, name: str, script: str) -> str:
        """What a script prints in the pod's first container."""
        assert self.runtime is not None
        # Events and files may show a container before its status does.
        await self.until(lambda: "containerID" in self.status(name).get("containerStatuses", [{}])[0])
        key = self.status(name)["containerStatuses"][0]["containerID"].partition("//")[2]
        return (await self.runtime.exec_sync(key, ["sh", "-c", script], TIMEOUT)).output.decode().strip()

    async def until(self, holds: Callable[[], bool]) -> None:
        def events() -> str:
            return "\n".join(event["message"] for event in self.client.all(resources.EVENTS))

        await eventually_async(holds, events, timeout=TIMEOUT)

    async def running(self, name: str) -> dict[str, Any]:
        """Wait until a pod is ready; returns the first container's entry."""
        await self.until(
            lambda: any(c["type"] == "Ready" and c["status"] == "True" for c in self.status(name).get("conditions", ()))
        )
        entry: dict[str, Any] = self.status(name)["containerStatuses"][0]
        return entry

    async def clear(self) -> None:
        """Delete all pods and wait until nothing of them is left."""
        for document in self.client.all(resources.PODS):
            await self.client.delete(resources.PODS, document["metadata"]["name"], "default", grace_seconds=1)
        await self.until(lambda: not self.client.all(resources.PODS) and not self.agent.workers)


@pytest.fixture
async def node(backend: Backend, tmp_path: Path) -> AsyncIterator[Node]:
    lab_node = Node(backend, tmp_path)
    try:
        yield lab_node
        if not lab_node._tasks:
            lab_node.start()
        await lab_node.clear()
    finally:
        await lab_node.kill()
