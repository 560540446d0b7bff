"""When a node answers for the addresses of load balancers."""

import asyncio
from ipaddress import IPv4Address, IPv4Network

import pytest

from kybern.api import resources
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import LoopClock, run_virtual
from node.network.informers import NetworkInformers
from node.network.l2_announcer import L2Announcer
from node.network.settings import NetworkSettings

ADDRESS = IPv4Address("198.51.100.7")
RANGES = IPv4Network("10.244.0.0/16"), IPv4Network("10.96.0.0/16")


class Holder:
    def __init__(self):
        self.calls = []

    async def hold(self, addresses):
        self.calls.append(addresses)
        return frozenset()


@pytest.mark.parametrize(("displaced", "held"), [(False, {ADDRESS}), (True, set())])
def test_only_the_node_holds_its_addresses_even_with_the_shortest_grace_period(displaced, held):
    async def main():
        client, holder = FakeClient(), Holder()
        ready = {"conditions": [{"type": "Ready", "status": "True"}]}
        client.put(resources.NODES, {"metadata": {"name": "n1"}, "status": ready})
        status = {"loadBalancer": {"ingress": [{"ip": str(ADDRESS)}]}}
        service = {"metadata": {"name": "web", "namespace": "a"}, "spec": {"type": "LoadBalancer"}, "status": status}
        client.put(resources.SERVICES, service)
        dns, pool = IPv4Address("10.96.0.10"), [IPv4Network(ADDRESS)]
        settings = NetworkSettings("n1", IPv4Address("198.51.100.1"), *RANGES, dns, "cluster.local", pool)
        informers = Informers(client)
        announcer = L2Announcer(settings, NetworkInformers(informers), holder, client, LoopClock(), grace_period=3)
        announcer.displaced = displaced
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(part.run()) for part in (informers, announcer)]
            for _ in range(5):
                await asyncio.sleep(2)
                announcer.pool_changed()
            for task in tasks:
                task.cancel()
        assert set(holder.calls) == {frozenset(held)}

    run_virtual(main())
