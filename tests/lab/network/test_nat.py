"""Two nodes at a provider, two at home behind NATs, and one whose public address is on no interface.

The provider's hosts have a public interface and a private one, with a /32 address and an MTU of 1450.
"""

from __future__ import annotations

import contextlib
import itertools
import socket
from collections.abc import Iterator
from functools import partial

import pytest

from tests.lab.network.exposing import expose
from tests.lab.network.hosts import ECHO_PORT, Namespace, Node
from tests.lab.network.packets import PORT, frames, listening, send
from tests.lab.network.sites import HOME_HOST, INTERNET, Sites, dropping, ip, transfer, until
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

HOMES = f"{{ {INTERNET}.20-{INTERNET}.29 }}"
BETWEEN_HOMES = f"ip saddr {HOMES} ip daddr {HOMES}"


class World(Sites):
    routers: dict[str, Namespace]
    apart: contextlib.ExitStack

    def __getitem__(self, name: str) -> Node:
        return next(node for node in self.nodes if node.name == name)

    def relay(self) -> Node:
        self.carries(self["h1"], self["h2"], "relay")
        return self[until(lambda: self["h1"].paths()["h2"][0].partition(" ")[2] or False)]


@pytest.fixture(scope="module")
def world(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    with contextlib.closing(World(tmp_path_factory.mktemp("nat"))) as sites:
        sites.apart = contextlib.ExitStack()
        private = sites.namespace("private")
        private.sysctl("net/ipv4/ip_forward", "1")
        for number in (1, 2):
            node = sites.node(f"p{number}", f"10.0.0.1{number}")
            sites.plug(node.ns, "eth0", sites.internet, f"{INTERNET}.1{number}/24")
            port = sites.plug(node.ns, "eth1", private, f"{node.address}/32", bridged=False)
            ip(private, f"address add 10.0.0.1/32 dev {port}", f"route add {node.address} dev {port}")
            ip(private, f"link set {port} mtu 1450")
            ip(node.ns, "link set eth1 mtu 1450", "route add 10.0.0.0/16 via 10.0.0.1 dev eth1 onlink")
            ip(node.ns, f"route add default via {INTERNET}.1")
        sites.routers = {f"h{n}": sites.behind_nat(sites.node(f"h{n}", HOME_HOST), f"{INTERNET}.2{n}") for n in (1, 2)}
        sites.behind_nat(sites.node("e1", "172.31.0.5"), f"{INTERNET}.31", one_to_one=True)
        sites.put("services", service_document("kubernetes", "10.96.0.1", ports=[{"name": "p", "port": 443}]))
        # As between NATs that give each flow another port.
        sites.apart.enter_context(dropping(sites.internet, "bridge", BETWEEN_HOMES))
        with sites.apart, dropping(private, "ip", "ip saddr != 10.0.0.0/16"):
            sites.start()
            yield sites


def test_all_pods_exchange_large_packets(world: World) -> None:
    expected = {("p1", "p2"): "", ("h1", "h2"): "relay"}
    for one, other in itertools.combinations(world.nodes, 2):
        world.carries(one, other, expected.get((one.name, other.name), "wireguard"))
    # The uplink of the provider's hosts is the limit.
    until(lambda: world["p1"].paths()["h1"] == ("wireguard", 1390))
    for node in world.nodes:
        until(lambda: not node.steps())  # noqa: B023 - called here
    world.carries(world["p1"], world["p2"], "wireguard", 1390)


def test_nothing_crosses_a_nat_in_the_clear(world: World) -> None:
    h1, h2 = world["h1"], world["h2"]
    world.relay()
    client, addresses = world.pod_on(h1)[0], [world.pod_on(node)[1] for node in (h2, world["p1"])]

    def leaks(seen: list[bytes]) -> bool:
        return any(socket.inet_aton(address) in frame for frame in seen for address in addresses)

    with frames(h1.ns, "eth0") as seen:
        for address in addresses:
            until(partial(client.ask, address, ECHO_PORT, timeout=1))
    assert seen
    assert not leaks(seen)
    # Nor while the tunnel and all routes are gone.
    with h1.paused():
        ip(h1.ns, "link delete kyb-wg", "route flush proto 75")
        with frames(h1.ns, "eth0") as seen:
            for address in addresses:
                with pytest.raises(OSError):
                    client.ask(address, ECHO_PORT, timeout=0.2)
        assert not leaks(seen)
    world.carries(h1, world["p1"], "wireguard")


def test_node_ports_services_and_the_api_work_across_nat(world: World) -> None:
    h1, h2, p1 = world["h1"], world["h2"], world["p1"]
    (client, source), (server, target) = world.pod_on(h1), world.pod_on(h2)
    expose(world, "web", "10.96.3.3", target, 8090, 30080, "TCP")
    assert until(partial(transfer, client, server, "10.96.3.3", PORT)) == source
    for caller in (world.master, client):
        until(partial(transfer, caller, server, f"{INTERNET}.11", 30080))
    until(partial(transfer, h1.ns, server, HOME_HOST, 30080))
    # The API's Service lists the private address of a master, which this node has reached at its public one.
    p1.ns.serve("api", 6443)
    ports = [{"name": "p", "port": 6443}]
    listed = slice_document([endpoint(p1.address, "")], service="kubernetes", ports=ports)
    world.put("endpointslices", listed)
    h1.connected(f"{INTERNET}.11", f"{INTERNET}.21")
    until(lambda: client.ask("10.96.0.1", 443, timeout=1) == f"api {INTERNET}.21")


def test_a_node_cannot_send_as_the_pods_of_another(world: World) -> None:
    h1, e1, p1 = world["h1"], world["e1"], world["p1"]
    world.carries(e1, h1, "wireguard")
    pod, address = world.pod_on(h1)
    h1.ns.sysctl("net/ipv4/conf/all/rp_filter", "0")
    with listening(pod) as server:
        # What is not tracked is not masqueraded.
        for host in (e1.ns, world.routers["h1"]):
            host.run("iptables", "-t", "raw", "-A", "OUTPUT", "-p", "udp", "--dport", str(PORT), "-j", "NOTRACK")
        ip(world.routers["h1"], f"route add 10.244.0.0/16 via {HOME_HOST}")
        with h1.trusting("0.0.0.0/0"):
            for host in (e1.ns, world.routers["h1"]):
                send(host, world.pod_on(p1)[1], address, b"forged")
            send(e1.ns, world.pod_on(e1)[1], address, b"own")
            assert server.recv(99) == b"own"
    ip(world.routers["h1"], "route delete 10.244.0.0/16")


def test_a_node_survives_a_new_public_address(world: World) -> None:
    h2 = world["h2"]
    world.relay()
    ip(world.routers["h2"], f"address delete {INTERNET}.22/24 dev wan", f"address add {INTERNET}.23/24 dev wan")
    # Before any master has told it.
    world.carries(world["p1"], h2, "wireguard")
    world.relay()
    world.reconnect(h2)
    world.relay()


def test_another_relay_takes_over_and_none_is_a_finding_that_names_the_port(world: World) -> None:
    h1, first = world["h1"], world.relay()
    public = {"p1": 11, "p2": 12, "e1": 31}[first.name]
    with dropping(world.internet, "bridge", f"ip daddr {INTERNET}.{public}"):
        until(lambda: world.relay() is not first)
    with dropping(world.routers["h1"], "ip", "meta l4proto udp"):
        until(lambda: any(step.startswith("PodNetworkBroken") and "51820" in step for step in h1.steps()))
    world.relay()


def test_nats_that_keep_ports_need_no_relay(world: World) -> None:
    world.apart.close()
    world.carries(world["h1"], world["h2"], "wireguard", 1440)
