"""A node for an API server in this process: the agent's real service and log keeper, and containers made by hand."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from kybern.api import resources
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.clock import SystemClock, rfc3339
from kybern.config.models import KeptLogs
from kybern.document import Document
from kybern.sites import Site
from kybern.tasks import spawn
from node.agent.log_keeper import LogKeeper
from node.agent.pleg import PLEG
from node.network.fake import UnwiredPodNetwork
from node.proxy.ingress.config.access_log import key_of
from node.proxy.ingress.haproxy import log_files
from node.proxy.ingress.haproxy.log_copier import Copier
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import LogOptions, PodIdentity, SandboxConfig
from node.runtime.logs.archive import LogArchive
from node.serving.service import NodeAgentServer
from node.volumes.interface import run_in_thread
from tests.integration.control.served import ServedWorld
from tests.integration.node_agent.serving import run
from tests.integration.rest.serving import node_tls
from tests.ports import free_port
from tests.unit.master.cluster import IMAGE_THAT_FAILS
from tests.waiting import eventually_async


@dataclass
class Run:
    """A container of a pod."""

    pod: PodIdentity
    id: str
    attempt: int = 0


class LogNode:
    """Does for a test what the agent's pod workers would."""

    def __init__(self, world: ServedWorld, folder: Path, name: str) -> None:
        self.name, self._client, self._folder, self._clock = name, world.client, folder, SystemClock()
        self.address = f"127.0.0.1:{free_port()}"
        self.runtime = FakeRuntime(self._clock, 0.0, images=["busybox"])
        self.pods = Informer(world.client, kinds.PODS, fields=f"spec.nodeName={name}")
        self._archive = LogArchive(folder / f"logs-{name}", KeptLogs())
        pleg = PLEG(self.runtime, UnwiredPodNetwork(name, Informer(world.client, kinds.NODES)))
        self.static_pods: dict[str, Document] = {}
        self.keeper = LogKeeper(self._archive, world.client, self.pods, pleg, self._clock, run_in_thread)
        self.keeper.static_pods = lambda: self.static_pods
        self._tls = node_tls(folder, name)
        self._proxy_folder = folder / f"ingress-{name}"

    async def start_agent(self) -> None:
        self._server = NodeAgentServer(self.address, self._tls, self.runtime, name=self.name)
        self._server.service.log_archive = self._archive
        self._server.service.access_log = partial(log_files.read, self._proxy_folder)
        await self._server.start()

    def serve(self, site: Document, second: int, text: str) -> None:
        """The proxy has served a request."""
        key = key_of(Site(site["kind"], *(site["metadata"][name] for name in ("namespace", "name", "uid"))))
        (folder := self._proxy_folder / log_files.FOLDER).mkdir(parents=True, exist_ok=True)
        Copier(folder).copy([f"{key} {second} 0 {text}".encode()])

    async def stop_agent(self) -> None:
        await self._server.stop(0)

    async def start(self, namespace: str, name: str, owner: Document | None, *lines: str, **labels: str) -> Run:
        """A new pod, which has written some lines."""
        metadata: Document = {"name": name, "labels": labels}
        if owner is not None:
            reference = {k: owner[k] for k in ("apiVersion", "kind")} | {
                k: owner["metadata"][k] for k in ("name", "uid")
            }
            metadata["ownerReferences"] = [{**reference, "controller": True}]
        # The world's own agents write no status for this image.
        spec = {"nodeName": self.name, "containers": [{"name": "main", "image": IMAGE_THAT_FAILS}]}
        created = json.loads(await self._client.create(resources.PODS, {"metadata": metadata, "spec": spec}, namespace))
        pod = PodIdentity(namespace, name, created["metadata"]["uid"])
        await eventually_async(lambda: any(known.uid == pod.uid for known in self.pods.all()))
        await self.keeper._note(list(self.pods.all()))
        return await self._run(pod, None, lines)

    async def restart(self, before: Run, *lines: str, told: bool = True) -> Run:
        """The container fails, and runs again. Unless `told`, no status says so."""
        self.runtime.finish(before.id, 1)
        return await self._run(before.pod, before, lines, told=told)

    async def delete(self, running: Run, exit_code: int = 0) -> None:
        """The container ends, and its pod goes."""
        self.runtime.finish(running.id, exit_code)
        for container in await self.runtime.containers(running.pod.uid):
            lines = [line async for line in self.runtime.logs(container.id, LogOptions(timestamps=True))]
            path = self._folder / f"{container.id}-{self.name}.log"
            path.write_bytes(b"".join(line.replace(b" ", b" stdout F ", 1) for line in lines))
            await self.keeper.keep([replace(container, log_path=path)])
            await self.runtime.remove_container(container.id)
        await self._client.delete(resources.PODS, running.pod.name, running.pod.namespace, grace_seconds=0)

    async def _run(self, pod: PodIdentity, before: Run | None, lines: tuple[str, ...], *, told: bool = True) -> Run:
        attempt, started = before.attempt + 1 if before else 0, rfc3339(self._clock.now())
        sandbox = next(iter(await self.runtime.sandboxes(pod.uid)), None)
        sandbox = sandbox or await self.runtime.run_sandbox(SandboxConfig(pod))
        container_id = await run(self.runtime, sandbox=sandbox, attempt=attempt)
        for line in lines:
            self.runtime.write(container_id, line)
        status = {
            "name": "main", "image": "busybox", "imageID": "", "ready": True, "restartCount": attempt,
            "containerID": f"fake://{container_id}", "state": {"running": {"startedAt": started}},
            "lastState": {"terminated": {"exitCode": 1, "containerID": f"fake://{before.id}"}} if before else {},
        }  # fmt: skip
        patch = {"status": {"phase": "Running", "containerStatuses": [status]}}
        if told:
            await self._patch(pod, patch)
        return Run(pod, container_id, attempt)

    async def back_off(self, running: Run) -> None:
        """The container fails and waits for its restart. Its status names only this run."""
        self.runtime.finish(running.id, 1)
        ended = {"exitCode": 1, "containerID": f"fake://{running.id}", "startedAt": rfc3339(self._clock.now())}
        status = {
            "name": "main", "image": "busybox", "imageID": "", "ready": False, "restartCount": running.attempt,
            "containerID": ended["containerID"], "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": ended},
        }  # fmt: skip
        await self._patch(running.pod, {"status": {"containerStatuses": [status]}})

    async def _patch(self, pod: PodIdentity, patch: Document) -> None:
        await self._client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")


async def register(world: ServedWorld, name: str, address: str, ready: str = "True") -> None:
    """A Node whose agent is at an address, and to which no pods are scheduled."""
    if ready != "True":
        world.agents.down.add(name)
    await world.join(name, unschedulable=True)
    status = {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": int(address.rpartition(":")[2])}},
        "conditions": [{"type": "Ready", "status": ready}],
    }
    await world.client.patch(resources.NODES, name, {"status": status}, subresource="status")


@contextlib.asynccontextmanager
async def log_node(world: ServedWorld, folder: Path, name: str) -> AsyncIterator[LogNode]:
    """A node whose agent serves; `folder` has the CA."""
    node = LogNode(world, folder, name)
    await register(world, name, node.address)
    await node.start_agent()
    watching = spawn(node.pods.run(), name="pods")
    try:
        yield node
    finally:
        watching.cancel()
        await node.stop_agent()
        await world.client.delete(resources.NODES, name)


async def make(world: ServedWorld, resource: resources.Resource, document: Document, namespace: str = "") -> Document:
    """Create an object, and return it."""
    made: Document = json.loads(await world.client.create(resource, document, namespace))
    return made
