"""Two nodes on one link of a provider that drops WireGuard, and what it does not know. Nothing is set by hand."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from functools import partial

import pytest

from tests.lab.network.dual_stack import CLUSTER, second
from tests.lab.network.exposing import expose
from tests.lab.network.hosts import ECHO_PORT, Namespace
from tests.lab.network.sites import INTERNET, Sites, dropping, ip, transfer, until
from tests.unit.node.proxy.objects import service_document

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

SOURCE_CHECK = ("ip saddr != 10.0.0.0/24", "ip daddr != 10.0.0.0/24", "ether type ip6")


class Provider(Sites):
    private: Namespace
    closed: contextlib.ExitStack

    def close_wireguard(self) -> None:
        for switch in (self.private, self.internet):
            self.closed.enter_context(dropping(switch, "bridge", "udp dport 51820"))


@pytest.fixture(scope="module")
def provider(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Provider]:
    with contextlib.closing(Provider(tmp_path_factory.mktemp("provider"), CLUSTER)) as sites:
        sites.private = sites.switch("private")
        for number in (1, 2):
            node = sites.node(f"n{number}", f"10.0.0.{number}")
            sites.plug(node.ns, "eth0", sites.internet, f"{INTERNET}.1{number}/24")
            sites.plug(node.ns, "eth1", sites.private, f"{node.address}/24")
        sites.put("services", service_document("kubernetes", "10.96.0.1"))
        with contextlib.ExitStack() as sites.closed:
            sites.close_wireguard()
            sites.start()
            yield sites


def test_source_checks_lead_to_vxlan_with_the_mtu_of_the_path_and_back_to_routes(provider: Provider) -> None:
    n1, n2 = provider.nodes
    (a, a_ip), (b, b_ip) = provider.pod_on(n1), provider.pod_on(n2)
    provider.carries(n1, n2, "route", 1500)
    with dropping(provider.private, "bridge", *SOURCE_CHECK, "ip length > 1450"):
        # 1400 would fit; sizes are tried in steps of 16.
        provider.carries(n1, n2, "vxlan", 1392)
        assert until(partial(transfer, a, b, second(b_ip))) == second(a_ip)
        assert until(partial(transfer, n1.ns, b, b_ip)) == "10.244.1.1"
        assert until(partial(transfer, n2.ns, a, a_ip)) == "10.244.2.1"
        # A pod calls another node from its own node's address.
        n2.ns.serve("n2")
        until(lambda: a.ask(n2.address, ECHO_PORT, timeout=1) == f"n2 {n1.address}")
        # A client outside that ignores ICMP.
        expose(provider, "web", "10.96.3.3", b_ip, 8090, 30080, "TCP")
        provider.master.run("iptables", "-A", "INPUT", "-p", "icmp", "-j", "DROP")
        until(partial(transfer, provider.master, b, f"{INTERNET}.11", 30080))
        # The next agent finds path and MTU in the kernel.
        routes = until(lambda: "mtu 1392" in (text := n1.ns.run("ip", "route", "show", "proto", "75")) and text)
        n1.kill()
        n1.start()
        n1.ready()
        assert n1.paths()["n2"][0] != "route"
        until(lambda: n1.ns.run("ip", "route", "show", "proto", "75") == routes)
    provider.carries(n1, n2, "route", 1500)
    until(lambda: "kyb-vxlan" not in n1.ns.run("ip", "link") and "mtu 1500" in a.run("ip", "link", "show", "eth0"))


def test_wireguard_replaces_a_closed_vxlan_port_and_a_finding_names_both(provider: Provider) -> None:
    n1, n2 = provider.nodes
    with dropping(provider.private, "bridge", *SOURCE_CHECK, "udp dport 4789"):
        until(lambda: any(s.startswith("PodNetworkBroken") and "4789" in s and "51820" in s for s in n1.steps()))
        provider.closed.close()
        provider.carries(n1, n2, "wireguard", 1440)
        until(lambda: not n1.steps())
    provider.close_wireguard()


def test_a_host_without_arp_is_reached_through_a_tunnel(provider: Provider) -> None:
    """All frames go to the provider's router, which knows only the hosts' addresses."""
    n1, n2 = provider.nodes
    router = provider.namespace("router")
    provider.plug(router, "eth0", provider.private, "10.0.0.254/24")
    ip(router, "link set eth0 address 12:34:56:78:9a:bc")
    for setting, value in (("ip_forward", "1"), ("conf/all/send_redirects", "0"), ("conf/eth0/send_redirects", "0")):
        router.sysctl(f"net/ipv4/{setting}", value)
    for node, other in ((n1, n2), (n2, n1)):
        ip(node.ns, f"neighbour replace {other.address} lladdr 12:34:56:78:9a:bc dev eth1")
    provider.carries(n1, n2, "vxlan", 1450)

    def fragments_arrive() -> bool:
        with provider.pod_on(n1)[0].socket(socket.SOCK_DGRAM) as sock:
            sock.settimeout(1)
            sock.sendto(bytes(1900), (provider.pod_on(n2)[1], ECHO_PORT))
            return sock.recv(99).startswith(b"on-n2 ")

    until(fragments_arrive)
