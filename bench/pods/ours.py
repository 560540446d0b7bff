"""Kybern's side of the benchmark: a lab with a Deployment."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from unittest import mock

from bench.pods.side import IMAGE, NAME, NEXT_IMAGE, TIMEOUT, UPDATED_AT_ONCE, until
from kybern.api import resources
from kybern.api.types import Pod
from kybern.client.grpc import GrpcClient
from kybern.client.informer import Informer
from kybern.client.kinds import PODS
from kybern.clock import SystemClock
from kybern.config.loading import load
from kybern.config.models import NodeConfig, Tls
from lab.cluster import faults, lifecycle
from lab.cluster.state import Lab
from lab.host.names import Names
from lab.progress import Progress
from node.main import runtime_of
from node.runtime.interface import Runtime


def client_of(lab: Lab) -> GrpcClient:
    """The administrator's client."""
    files = lab.admin_files()
    masters = [f"{lab.subnet.host(m)}:6444" for m in lab.file.masters]
    return GrpcClient(masters, Tls(files["cert"], files["key"], files["ca"]))


def deployment(replicas: int, node: str = "") -> dict[str, object]:
    """The benchmark's Deployment; its pods run on one node if that is named."""
    labels = {"app": NAME}
    pod = {
        "containers": [{"name": "main", "image": IMAGE}],
        "nodeSelector": {"kubernetes.io/hostname": node} if node else {},
    }
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": {"name": NAME},
        "spec": {
            "replicas": replicas,
            "strategy": {"rollingUpdate": {"maxSurge": UPDATED_AT_ONCE, "maxUnavailable": 0}},
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        },
    }


class Kybern:
    """Implements `Side`. `programs` is the folder of another version's daemons, or empty."""

    def __init__(self, name: str, lab: Lab, programs: str = "") -> None:
        self.name = name
        self.lab = lab
        self.client = client_of(lab)
        self._programs = programs
        self._pods = Informer(self.client, PODS)
        self._changed = asyncio.Event()
        self._pods.on_change(lambda _old, _new: self._changed.set())

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[Kybern]:
        """Follow the cluster's pods during the block, which all steps need."""
        task = asyncio.create_task(self._pods.run())
        try:
            await self._pods.synced()
            yield self
        finally:
            task.cancel()
            await asyncio.wait([task])
            await self.client.close()

    async def create(self, replicas: int, node: str = "") -> float:
        """See `Side`."""
        began = time.perf_counter()
        await self.client.create(resources.DEPLOYMENTS, deployment(replicas, node), "default")
        await self.until_running(replicas)
        return time.perf_counter() - began

    async def update(self, replicas: int) -> float:
        """See `Side`."""
        began = time.perf_counter()
        patch = {"spec": {"template": {"spec": {"containers": [{"name": "main", "image": NEXT_IMAGE}]}}}}
        await self.client.patch(resources.DEPLOYMENTS, NAME, patch, "default")
        await self.until_running(replicas, NEXT_IMAGE)
        return time.perf_counter() - began

    async def remove(self) -> float:
        """See `Side`. An agent deletes a pod's object when it has released the address and the volumes."""
        began = time.perf_counter()
        await self.client.delete(resources.DEPLOYMENTS, NAME, "default")
        await self._until(lambda pods: not pods)
        return time.perf_counter() - began

    async def cleaned_up(self) -> None:
        """See `Side`. A sandbox is removed after its containers. A kubelet's do not count."""
        for node in self.lab.file.nodes:
            runtime = runtime_of(load(self.lab.etc(node) / "node.yaml", NodeConfig), SystemClock())
            try:
                await until(partial(_is_empty, runtime))
            finally:
                await runtime.close()

    async def addresses(self, node: str) -> set[str]:
        """See `Side`."""
        pods = (pod for pod in self._pods.all() if pod.spec.node_name == node and not pod.deleting)
        return {pod.status.pod_ip for pod in pods if pod.status.pod_ip}

    def power_on(self, node: str) -> None:
        """See `Side`."""
        with mock.patch.dict(os.environ, KYBERN_LAB_BIN=self._programs):
            faults.power_on(self.lab, node)

    async def until_running(self, replicas: int, image: str = IMAGE) -> None:
        """Wait until exactly so many pods run, all with this image."""
        images = [image] * replicas
        await self._until(lambda pods: [p.spec.containers[0].image for p in pods if _runs(p)] == images)

    async def _until(self, done: Callable[[Collection[Pod]], bool]) -> None:
        async with asyncio.timeout(TIMEOUT):
            while not done(list(self._pods.all())):
                self._changed.clear()
                await self._changed.wait()


async def _is_empty(runtime: Runtime) -> bool:
    return not await runtime.sandboxes()


def _runs(pod: Pod) -> bool:
    return pod.status.phase == "Running"


@contextmanager
def lab_of(name: str, runtime: str, masters: int, nodes: int, programs: str = "") -> Iterator[Lab]:
    """A lab that is taken down after the block."""
    names, progress = Names(f"b-{name}"), Progress()
    try:
        with mock.patch.dict(os.environ, KYBERN_LAB_BIN=programs):
            lab = lifecycle.up(names, masters, nodes, progress, runtime=runtime)
        yield lab
    finally:
        lifecycle.down(names, progress)
