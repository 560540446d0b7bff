"""Two nodes with a public and a private network, one for each backend, and one whose public address is a 1:1 NAT's.

The nodes report their interfaces, the masters' controllers decide on those reports, and the nodes route the result.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.types.network import PORT_ERRORS
from kybern.bootstrap.cluster_file import parse_settings
from kybern.clock import run_virtual
from kybern.config.models import Cluster
from tests.lab.network.hosts import ECHO_PORT, Namespace, retry
from tests.lab.network.sites import INTERNET, MASTER, Sites, ip
from tests.unit.master.cluster import World
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]

PUBLIC = (f"{INTERNET}.11", f"{INTERNET}.12")
PRIVATE = ("10.0.0.11", "10.0.0.12")
BEHIND_NAT = f"{INTERNET}.31"
NEW = parse_settings([])


class Provider(Sites):
    neighbour: Namespace

    def publish(self, cluster: Cluster, *ports: int, **spec: Any) -> list[str]:
        """Give the first node's pod a load balancer, and return its addresses."""
        protocols = ("TCP", "UDP")
        offered = [{"name": f"{p.lower()}{n}", "port": n, "protocol": p} for n in ports for p in protocols]
        offered[0]["nodePort"] = 30080
        service = service_document("web", "10.96.3.3", type="LoadBalancer", ports=offered, **spec)
        targets = [{"name": port["name"], "port": ECHO_PORT, "protocol": port["protocol"]} for port in offered]
        pods = slice_document([endpoint(self.pod_on(self.nodes[0])[1], "p1")], service="web", ports=targets)
        reported = [node.get("nodes", node.name) for node in self.nodes]

        async def decide() -> list[Any]:
            world = World()
            world.cluster = cluster
            for node in reported:
                node["status"]["declaredFeatures"] = [PORT_ERRORS]
                world.client.put(resources.NODES, node)
            world.client.put(resources.SERVICES, service)
            world.client.put(resources.ENDPOINT_SLICES, pods)
            async with world.agents_running(), world.leading():
                await asyncio.sleep(5)
            return [world.client.read(resources.SERVICES, "web", "default"), *world.client.all(resources.NODES)]

        balanced, *nodes = run_virtual(decide())
        self.put("nodes", *nodes)
        self.put("endpointslices", pods)
        self.put("services", balanced)
        self.in_force()
        return [entry["ip"] for entry in balanced["status"]["loadBalancer"]["ingress"]]


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Provider]:
    with contextlib.closing(Provider(tmp_path_factory.mktemp("public"))) as sites:
        private = sites.switch("private")
        sites.neighbour = sites.namespace("neighbour")
        sites.plug(sites.neighbour, "eth0", private, "10.0.0.100/24")
        for number, routing in enumerate(("iptables", "nftables")):
            node = sites.node(f"p{number + 1}", PRIVATE[number], routing)
            sites.plug(node.ns, "eth0", sites.internet, f"{PUBLIC[number]}/24")
            sites.plug(node.ns, "eth1", private, f"{node.address}/24")
            ip(node.ns, f"route add default via {MASTER}")
            node.ns.serve("sshd", 22)
        sites.behind_nat(sites.node("e1", "172.31.0.5"), BEHIND_NAT, one_to_one=True)
        sites.start()
        yield sites


def answer(client: Namespace, address: str, port: int, *, udp: bool = False) -> list[str]:
    """Who answers, and the client's address as it sees it."""
    text: str = retry(partial(client.ask, address, port, udp=udp, timeout=1))
    return text.split()


def test_a_published_port_answers_at_both_addresses(provider: Provider) -> None:
    listed = provider.publish(NEW, 8001, 22)
    pod = provider.pod_on(provider.nodes[1])[0]
    for client, addresses in ((provider.neighbour, PRIVATE), (provider.master, PUBLIC), (pod, PUBLIC)):
        for address in addresses:
            for port, udp in ((8001, False), (8001, True), (30080, False)):
                if client is not pod or port == 8001:
                    assert answer(client, address, port, udp=udp)[0] == "on-p1"
    assert [answer(provider.master, address, 22)[0] for address in PUBLIC] == ["sshd", "sshd"]
    assert listed == [*PUBLIC, *PRIVATE, "172.31.0.5"]


def test_an_upgraded_cluster_keeps_the_port_closed(provider: Provider) -> None:
    provider.publish(Cluster(public_addresses="never"), 8001)
    for public, private in zip(PUBLIC, PRIVATE, strict=True):
        assert answer(provider.neighbour, private, 8001)[0] == "on-p1"
        with pytest.raises(ConnectionRefusedError):
            provider.master.ask(public, 8001)


def test_source_ranges_hold_at_the_public_address(provider: Provider) -> None:
    provider.publish(NEW, 8001, loadBalancerSourceRanges=["10.0.0.0/24"])
    for public, private in zip(PUBLIC, PRIVATE, strict=True):
        assert answer(provider.neighbour, private, 8001)[0] == "on-p1"
        with pytest.raises(TimeoutError):
            provider.master.ask(public, 8001, timeout=0.5)
    provider.publish(NEW, 8001, loadBalancerSourceRanges=[f"{MASTER}/32"])
    assert [answer(provider.master, address, 8001)[0] for address in PUBLIC] == ["on-p1", "on-p1"]


def test_the_local_policy_keeps_the_visitors_address(provider: Provider) -> None:
    assert provider.publish(NEW, 8001, externalTrafficPolicy="Local") == [PUBLIC[0], PRIVATE[0]]
    assert answer(provider.master, PUBLIC[0], 8001) == ["on-p1", MASTER]


def test_a_stated_address_behind_nat_is_listed_and_answers(provider: Provider) -> None:
    assert BEHIND_NAT in provider.publish(parse_settings([f"public_address_of.e1={BEHIND_NAT}"]), 8001)
    for client in (provider.master, provider.pod_on(provider.nodes[2])[0]):
        assert answer(client, BEHIND_NAT, 8001)[0] == "on-p1"
