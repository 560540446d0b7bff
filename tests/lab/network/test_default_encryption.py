"""Nodes in a private network take WireGuard by themselves, and open connections outlast the change."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.network.exposing import expose
from tests.lab.network.hosts import ECHO_PORT, Namespace, Node
from tests.lab.network.packets import frames
from tests.lab.network.sites import INTERNET, Sites, dropping, transfer, until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

_PORT = 7000
_SECRET = b"correct horse"
Connection = tuple[socket.socket, socket.socket]


@contextlib.contextmanager
def two_nodes(folder: Path, transport: str) -> Iterator[Sites]:
    """On one private link. They have strict reverse path filters."""
    with contextlib.closing(Sites(folder, {"pod_transport": transport})) as sites:
        private = sites.switch("private")
        for number in (1, 2):
            node = sites.node(f"n{number}", f"10.0.0.{number}")
            sites.plug(node.ns, "eth0", sites.internet, f"{INTERNET}.1{number}/24")
            sites.plug(node.ns, "eth1", private, f"{node.address}/24")
        yield sites


def connect(stack: contextlib.ExitStack, client: Namespace, server: Namespace, address: str, port: int) -> Connection:
    with server.socket(socket.SOCK_STREAM, ("0.0.0.0", _PORT)) as listener:
        listener.listen()
        near = stack.enter_context(client.socket(socket.SOCK_STREAM))
        near.settimeout(30)
        near.connect((address, port))
        far = stack.enter_context(listener.accept()[0])
    far.settimeout(30)
    return near, far


def talk(connections: list[Connection]) -> bool:
    """Send several full packets both ways."""
    data = _SECRET * 1000
    for near, far in connections:
        for sender, receiver in ((near, far), (far, near)):
            sender.sendall(data)
            with receiver.makefile("rb") as reader:
                assert reader.read(len(data)) == data
    return True


def routes_into_wireguard(node: Node) -> bool:
    return "kyb-wg" in node.ns.run("ip", "route", "show", "proto", "75")


def restart_with_auto(sites: Sites, connections: list[Connection]) -> None:
    for node in sites.nodes:
        node.kill()
        node.configure(pod_transport="auto")
        node.start()
        node.ready()
        talk(connections)


def test_connections_of_the_plain_route_go_on_within_wireguard(tmp_path: Path) -> None:
    with two_nodes(tmp_path, "direct") as sites, contextlib.ExitStack() as stack:
        sites.start()
        n1, n2 = sites.nodes
        sites.carries(n1, n2, "route")
        (a, _), (b, b_ip) = sites.pod_on(n1), sites.pod_on(n2)
        expose(sites, "db", "10.96.3.3", b_ip, _PORT, 30080, "TCP")
        ways = ((a, b, b_ip, _PORT), (n1.ns, b, b_ip, _PORT), (a, n2.ns, n2.address, _PORT))
        connections = [connect(stack, *way) for way in (*ways, (sites.master, b, f"{INTERNET}.11", 30080))]
        with frames(n1.ns, "eth1") as seen:
            talk(connections)
        assert any(_SECRET in frame for frame in seen)
        restart_with_auto(sites, connections)
        until(lambda: talk(connections) and all(map(routes_into_wireguard, sites.nodes)))
        talk(connections)
        with frames(n1.ns, "eth1") as seen:
            talk(connections)
        assert seen
        assert not any(_SECRET in frame for frame in seen)
        restart_with_auto(sites, connections)


def test_vxlan_stays_until_the_connections_that_are_bound_to_its_link_have_ended(tmp_path: Path) -> None:
    with two_nodes(tmp_path, "vxlan") as sites, contextlib.ExitStack() as later:
        sites.start()
        n1, n2 = sites.nodes
        sites.carries(n1, n2, "vxlan")
        b, b_ip = sites.pod_on(n2)
        expose(sites, "db", "10.96.3.3", b_ip, _PORT, 30080, "TCP")
        way = (sites.master, b, f"{INTERNET}.11", 30080)
        with contextlib.ExitStack() as earlier:
            # Legacy (0.6.0): its rule for what a node sends into a tunnel.
            rule = "type nat hook postrouting priority 70; oifname kyb-vxlan masquerade fully-random"
            n1.ns.run("nft", f"table ip old {{ chain out {{ {rule}; }}; }}")
            bound = [connect(earlier, *way)]
            n1.ns.run("nft", "delete table ip old")
            restart_with_auto(sites, bound)
            connections = [connect(later, *way)]
            until(lambda: "kyb-wg" in n2.ns.run("ip", "link"))
            for _ in range(20):
                talk(bound)
                sites.carries(n1, n2, "vxlan")
        until(lambda: talk(connections) and all(map(routes_into_wireguard, sites.nodes)))
        talk(connections)


def test_a_path_that_was_encrypted_falls_back_with_a_finding_and_returns(tmp_path: Path) -> None:
    with two_nodes(tmp_path, "auto") as sites:
        sites.start()
        n1, n2 = sites.nodes
        sites.carries(n1, n2, "wireguard", 1440)
        with dropping(n2.ns, "inet", "udp dport 51820", hook="input"):
            sites.carries(n1, n2, "route", 1500)
            until(lambda: ("PodTrafficUnencrypted", "") in n1.findings())
        sites.carries(n1, n2, "wireguard", 1440)
        assert ("PodTrafficUnencrypted", "") not in n1.findings()


def test_the_port_of_a_users_own_vpn_is_left_to_it_even_while_that_restarts(tmp_path: Path) -> None:
    with two_nodes(tmp_path, "auto") as sites:
        n1, n2 = sites.nodes
        with n1.ns.socket(socket.SOCK_DGRAM, ("0.0.0.0", 51820)):
            sites.start()
            until(lambda: "another program has UDP port 51820" in n1.log())
            sites.carries(n1, n2, "route", 1500)
        (a, _), (b, b_ip) = sites.pod_on(n1), sites.pod_on(n2)
        # A new address makes the agent look at all links.
        n1.ns.run("ip", "address", "add", "10.0.1.1/24", "dev", "eth1")
        for _ in range(20):
            transfer(a, b, b_ip)
            assert ":51820" not in n1.ns.run("ss", "-uln")
        assert a.ask(b_ip, ECHO_PORT).startswith("on-n2 ")
        assert not {"TunnelFailed", "PodTrafficUnencrypted"} & {reason for reason, _ in n1.findings()}
