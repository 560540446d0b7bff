"""The floor: what a runtime takes for the pods' sandboxes and containers, without a cluster, network or volumes."""

from __future__ import annotations

import asyncio
import signal
import time

from bench.pods.side import IMAGE, NAME
from kybern.clock import SystemClock
from kybern.config.loading import load
from kybern.config.models import NodeConfig
from lab.cluster import faults
from lab.cluster.state import Lab
from node.main import runtime_of
from node.runtime.interface import ContainerConfig, PodIdentity, Runtime, SandboxConfig

_CONTAINER = ContainerConfig("main", IMAGE)
_GRACE_SECONDS = 30


def stop_agents(lab: Lab) -> None:
    """Kill the agents, which would remove containers that belong to no pod."""
    for node in lab.file.nodes:
        faults.kill(lab, node, "node", signal.SIGKILL)


async def start_and_remove(lab: Lab, replicas: int) -> dict[str, float]:
    """The seconds until the pods run and until they are cleaned up, with as many at a time as an agent starts."""
    configs = [load(lab.etc(node) / "node.yaml", NodeConfig) for node in lab.file.nodes]
    runtimes = [runtime_of(config, SystemClock()) for config in configs]
    workers = runtimes * configs[0].parallel_starts
    numbers = iter(range(replicas))

    async def start(runtime: Runtime) -> dict[str, str]:
        containers = {}
        for number in numbers:
            sandbox = await runtime.run_sandbox(SandboxConfig(PodIdentity("default", NAME, str(number))))
            containers[sandbox.id] = await runtime.create_container(sandbox, _CONTAINER)
            await runtime.start_container(containers[sandbox.id])
        return containers

    async def remove(runtime: Runtime, containers: dict[str, str]) -> None:
        for sandbox_id, container_id in containers.items():
            await runtime.stop_container(container_id, _GRACE_SECONDS)
            await runtime.remove_sandbox(sandbox_id)

    try:
        for runtime in runtimes:
            await runtime.prepare()
        began = time.perf_counter()
        started = await asyncio.gather(*map(start, workers))
        running = time.perf_counter() - began
        # The last server needs a moment until it handles SIGTERM.
        await asyncio.sleep(1)
        began = time.perf_counter()
        await asyncio.gather(*map(remove, workers, started))
        return {f"start_{replicas}": running, f"clean_up_{replicas}": time.perf_counter() - began}
    finally:
        for runtime in runtimes:
            await runtime.close()
