"""As much of an agent as hands sockets over: `standby_agent DATA_DIR DNS_ADDRESS PORT TARGET_PORT`.

It takes the sockets, creates a Service for each line of its input and confirms it, and hands over when that ends.
"""

from __future__ import annotations

import asyncio
import sys
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path
from typing import cast

import uvloop

from kybern.api import resources
from kybern.client import kinds
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import SystemClock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, ClusterDns
from node.dns.stack import DnsStack
from node.network.informers import NetworkInformers
from node.network.linux.fd_store import FdStore
from node.network.local_pods import LocalPods
from node.proxy.loopback import LoopbackPorts
from node.proxy.relaying import Relaying, Route
from node.standby.handover import Handover
from node.standby.records import Recorder
from node.standby.sockets import AgentSockets
from tests.unit.node.proxy.objects import SETTINGS


class OneRelay:
    def __init__(self, store: FdStore, route: Route) -> None:
        self._relaying, self._route = Relaying(store, "pod"), route

    async def run(self) -> None:
        self._relaying.open(self._route)
        try:
            await asyncio.Event().wait()
        finally:
            await self._relaying.stop()


async def main(data_dir: str, address: str, port: str, target_port: str) -> None:
    client, store, pods = FakeClient(), FdStore(), LocalPods()
    settings, informers = replace(SETTINGS, dns=IPv4Address(address)), Informers(client)
    live = LiveSettings(Cluster(dns=ClusterDns(hosts={"git.example.org": ["192.0.2.7"]})))
    upstream = [f"{address}:9"]
    shared, namespaces = NetworkInformers(informers), informers.of(kinds.NAMESPACES)
    dns = DnsStack(settings, upstream, live, shared, namespaces, pods, SystemClock(), store).server
    recorder, handover = Recorder(store, settings, upstream, live, informers, pods), Handover(Path(data_dir), store)
    relays = cast(LoopbackPorts, OneRelay(store, Route("tcp", address, int(port), address, int(target_port))))
    sockets = AgentSockets(store, dns, [relays], recorder, handover, [shared.synced], namespaces.synced)
    async with asyncio.TaskGroup() as tasks:
        parts = [tasks.create_task(informers.run()), tasks.create_task(sockets.run())]
        await dns.ready.wait()
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, cluster_ip = line.split()
            document = {"metadata": {"name": name, "namespace": "default"}, "spec": {"clusterIP": cluster_ip}}
            count = len(shared.services)
            client.put(resources.SERVICES, document)
            while len(shared.services) == count:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            print("created", flush=True)
        await sockets.hand_over()
        for part in parts:
            part.cancel()


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
