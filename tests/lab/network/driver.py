"""A node's network in a process of its own: the real stack, fed with objects through a Unix socket.

Started inside a host's network namespace. Speaks one JSON document per line: `{"do": ..., ...}` and the answer.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

import uvloop

from kybern.api import resources
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informer, Informers
from kybern.clock import SystemClock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, DockerRuntime, IngressProxy, NodeConfig, Tls
from kybern.key import Key
from kybern.process import logs
from kybern.struct import replace
from node.health import packets
from node.health.pod_network import PodNetworkCheck
from node.netstack import NetworkStack
from node.network.interface import NetworkError
from node.network.overlay import pathfinder
from node.network.policies.pods import PEER_PODS
from node.proxy import proxier

# (Of two resources with one plural, the one that others are made from.)
_DERIVED = ("events.k8s.io", "metrics.k8s.io")
RESOURCES = {resource.plural: resource for resource in resources.BUILT_IN if resource.group not in _DERIVED}


class Driver:
    """Executes commands on the stack and its API."""

    def __init__(self, config: NodeConfig) -> None:
        self.client = FakeClient(SystemClock())
        # The last revision of each resource.
        self.revisions: dict[str, int] = {}
        self.informers = Informers(self.client)
        self.settings = LiveSettings(config.cluster)
        self.stack = NetworkStack(config, self.client, SystemClock(), self.informers, self.settings)
        # As the agent's.
        self.pods = Informer(self.client, kinds.PODS, fields=f"spec.nodeName={config.name}")
        self.stack.pods.follow(self.pods)

    async def serve(self, path: str, *, reaches_api: bool) -> None:
        server = await asyncio.start_unix_server(self._connected, path, limit=1 << 26)
        async with server, asyncio.TaskGroup() as tasks:
            if reaches_api:
                tasks.create_task(self.informers.run())
            tasks.create_task(self.pods.run())
            tasks.create_task(self.stack.run())

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async for line in reader:
            command = json.loads(line)
            try:
                answer = {"result": await getattr(self, "do_" + command.pop("do"))(**command)}
            except NetworkError as error:
                answer = {"error": str(error)}
            writer.write(json.dumps(answer).encode() + b"\n")
        writer.close()

    async def do_put(self, plural: str, documents: list[dict[str, Any]]) -> None:
        for document in documents:
            self.client.put(RESOURCES[plural], document)
        self.revisions[plural] = self.client.revision

    async def do_get(self, plural: str, name: str) -> Any:
        return json.loads(await self.client.get(RESOURCES[plural], name))

    async def do_delete(self, plural: str, name: str, namespace: str = "") -> None:
        await self.client.delete(RESOURCES[plural], name, namespace, grace_seconds=0)
        self.revisions[plural] = self.client.revision

    async def do_trust(self, networks: list[str]) -> None:
        self.settings.set(replace(self.settings.current, trusted_networks=networks))
        # The perimeter wakes up.
        await asyncio.sleep(0)
        if not self.stack.perimeter.loop.problem:
            await self.stack.perimeter.loop.synced()

    async def do_guarded(self) -> None:
        await self.stack.perimeter.ready.wait()

    async def do_ready(self) -> None:
        await self.stack.ready()
        # The first rules may have been written before it was known which nodes are behind a tunnel.
        for each in self.stack.proxiers:
            await each.in_force()
        await self.stack.perimeter.loop.synced()

    async def do_in_force(self) -> None:
        shared = self.stack.informers
        for informer in (shared.services, shared.slices, shared.nodes, self.pods):
            await informer.reached(self.revisions.get(informer.kind.resource.plural, 0))
        for each in self.stack.proxiers:
            await each.in_force()
        if "networkpolicies" in self.revisions:
            await self.informers.of(kinds.NETWORK_POLICIES).reached(self.revisions["networkpolicies"])
            await self.informers.of(PEER_PODS).reached(self.revisions.get("pods", 0))
            await self.informers.of(kinds.NAMESPACES).reached(self.revisions.get("namespaces", 0))
        await self.stack.policies.in_force()
        await self.stack.perimeter.loop.synced()

    async def do_attach(self, sandbox: str, namespace: str) -> tuple[str, float]:
        started = time.perf_counter()
        address = await self.stack.pod_network.attach(sandbox, Path(namespace))
        return address, time.perf_counter() - started

    async def do_admit(self, pod: dict[str, Any], address: str) -> None:
        await self.stack.pod_network.admit(kinds.PODS.read(json.dumps(pod).encode()), address)

    async def do_detach(self, sandbox: str) -> None:
        await self.stack.pod_network.detach(sandbox)

    async def do_detach_together(self, sandboxes: list[str]) -> None:
        await asyncio.gather(*map(self.stack.pod_network.detach, sandboxes))

    async def do_findings(self, pods: dict[str, str]) -> list[tuple[str, str]]:
        namespaces = [(Key("default", name), Path(path)) for name, path in pods.items()]
        found = [
            *await self.stack.findings(),
            *await PodNetworkCheck(self.stack, lambda: namespaces, lambda: True).look(),
        ]
        return [(finding.reason, finding.object.name if finding.object else "") for finding in found]

    async def do_steps(self) -> list[str]:
        found = [*await self.stack.findings(), *await PodNetworkCheck(self.stack, list, lambda: True).look()]
        return [f"{finding.reason}: {finding.next.text}" for finding in found]

    async def do_connected(self, master: str, seen: str) -> None:
        self.stack.set_master(master, seen)

    async def do_paths(self) -> list[tuple[str, str, int]]:
        [family] = await self.stack.paths.metrics()
        samples = ((sample.labels, int(sample.value)) for sample in family.samples)
        return [(labels["peer"], f"{labels['path']} {labels['via']}".strip(), mtu) for labels, mtu in samples]

    async def do_addresses(self) -> dict[str, str]:
        return dict(await self.stack.pod_network.addresses())


def main() -> None:
    """Arguments: path of the socket, first objects, name and address of the node, name server, backend, settings."""
    path, objects, name, address, upstream, routing, cluster = sys.argv[1:]
    backend, *options = routing.split()
    logs.setup("info")
    # A test does not wait for a minute.
    proxier.RESYNC_INTERVAL = 2.0
    proxier.RESYNC_DUTY_CYCLE = 0.5
    packets.TIMEOUT = 0.2
    pathfinder.ROUND = 0.25
    tls = Tls(Path("none"), Path("none"), Path("none"))
    settings = {"load_balancer_addresses": ["192.168.77.240/28"], **json.loads(cluster)}
    config = NodeConfig(
        name=name,
        address=address,
        agent_address=f"{address}:10250",
        masters=[],
        tls=tls,
        runtime=DockerRuntime(cni_conf_dir=Path(objects).parent / "net.d"),
        data_dir=Path(path).with_suffix(""),
        upstream_dns=[upstream],
        service_routing=backend,  # type: ignore[arg-type]
        ingress=IngressProxy() if options else None,
        cluster=Cluster(**settings),
    )

    # None for an agent that reaches no master.
    first = json.loads(Path(objects).read_text())

    async def run() -> None:
        driver = Driver(config)
        for plural, document in first or ():
            await driver.do_put(plural, [document])
        await driver.serve(path, reaches_api=first is not None)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run())


if __name__ == "__main__":
    main()
