"""What a machine that is no node can reach, and who can send into a tunnel.

A packet that must be dropped is followed by one that must arrive, so nothing has to be waited out.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from node.network.overlay.vxlan import VNI
from tests.lab.network.cni import configure
from tests.lab.network.dual_stack import CLUSTER, second
from tests.lab.network.exposing import expose
from tests.lab.network.hosts import ECHO_PORT, NETWORK, Lab, Namespace, exchange_keys, lab, node_document, retry
from tests.lab.network.packets import PORT, listening, mac, send, udp_packet

pytestmark = pytest.mark.lab

__all__ = ["CLUSTER"]

STRANGER, STRANGER6 = f"{NETWORK}.100", "fd00:77::100"
SERVICE, SERVICE6, NODE_PORT = "10.96.3.3", "fd00:10:96::33", 30700
VXLAN_PORT, WIREGUARD_PORT = 4789, 51820
# linux/udp.h
_UDP_SEGMENT = 103


def prepare(network: Lab) -> None:
    """The pod `a` on the first node with a Service in front of it, and a stranger that routes everything there."""
    n1 = network.nodes[0]
    # Whatever the machine's own default is, only our rules drop.
    for name in ("all", "default", "eth0"):
        n1.ns.sysctl(f"net/ipv4/conf/{name}/rp_filter", "0")
    network.outside.run("ip", "route", "replace", "default", "via", n1.address)
    expose(network, "a", SERVICE, network.pod("a", n1)[1], PORT, NODE_PORT, "UDP")


def arrives(network: Lab, attempt: Callable[[], object]) -> bool:
    """Whether the pod `a` gets what `attempt` sends. The node port, which is open to all, tells when it is over."""
    mark = partial(send, network.outside, STRANGER, network.nodes[0].address, b"mark", NODE_PORT)
    with listening(network.pods["a"][0]) as server:
        mark()
        assert server.recv(99) == b"mark"
        attempt()
        mark()
        if server.recv(99) == b"mark":
            return False
        assert server.recv(99) == b"mark"
        return True


def reaches(network: Lab, source: str, destination: str, port: int = PORT) -> bool:
    return arrives(network, partial(send, network.outside, source, destination, b"?", port))


def into_tunnel(network: Lab, vni: int = VNI) -> bytes:
    """A VXLAN packet for the pod `a`, as if from a pod of the second node."""
    frame = mac("10.244.1.0") + mac("10.244.2.0") + b"\x08\x00" + udp_packet("10.244.2.9", network.pods["a"][1], b"?")
    return struct.pack("!II", 1 << 27, vni << 8) + frame


@pytest.fixture(scope="module")
def direct(network: Lab) -> Lab:
    """Dual stack, with routes between the nodes."""
    prepare(network)
    for host, address in ((network.nodes[0].ns, "fd00:77::1"), (network.outside, STRANGER6)):
        host.run("ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
    network.outside.run("ip", "route", "add", "default", "via", "fd00:77::1")
    pod = second(network.pods["a"][1])
    expose(network, "a6", SERVICE6, pod, PORT, NODE_PORT + 1, "UDP")
    # Afterwards, all neighbours are known.
    with network.nodes[0].trusting("::/0"):
        retry(partial(network.outside.ask, pod, ECHO_PORT), 60)
    return network


@pytest.fixture(scope="module")
def tunnelled(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    """VXLAN, with the other backend of service routing."""
    with lab(tmp_path_factory.mktemp("vxlan"), "nftables", {"pod_transport": "vxlan"}) as network:
        prepare(network)
        yield network


def test_only_trusted_networks_reach_pods_and_cluster_ips(direct: Lab) -> None:
    n1, pod = direct.nodes[0], direct.pods["a"][1]
    ways = [(STRANGER, pod), (STRANGER, SERVICE), (STRANGER6, second(pod)), (STRANGER6, SERVICE6)]

    def reached() -> list[bool]:
        return [reaches(direct, *way) for way in ways]

    assert reached() == [False] * 4
    with n1.trusting(f"{STRANGER}/32", "192.0.2.0/24", "192.0.2.0/25"):
        assert reached() == [True, True, False, False]
    with n1.trusting("fd00:77::/64"):
        assert reached() == [False, False, True, True]
    with n1.trusting("0.0.0.0/0", "::/0"):
        assert reached() == [True] * 4
    assert reached() == [False] * 4
    assert reaches(direct, STRANGER6, "fd00:77::1", NODE_PORT + 1)


def test_a_network_that_loses_its_trust_loses_its_connections(direct: Lab) -> None:
    pod, address = direct.pods["a"]
    with direct.outside.socket(socket.SOCK_DGRAM) as client:
        client.connect((address, PORT))
        client.settimeout(30)
        with direct.nodes[0].trusting(f"{NETWORK}.0/24"), listening(pod) as server:
            client.send(b"?")
            server.sendto(*server.recvfrom(99))
            assert client.recv(99) == b"?"
        assert not arrives(direct, partial(client.send, b"?"))


def test_a_pods_source_address_is_refused_from_where_no_such_pod_is(direct: Lab, tunnelled: Lab) -> None:
    n1, pod = direct.nodes[0], direct.pods["a"][1]
    n1.ns.run("ip", "route", "replace", "default", "via", STRANGER)
    # Of this node, and of no node.
    for forged in ("10.244.1.200", "10.244.9.9"):
        assert not reaches(direct, forged, pod)
        assert not reaches(direct, forged, n1.address, NODE_PORT)
        assert not reaches(direct, second(forged), second(pod))
    for forged in ("10.244.2.9", tunnelled.nodes[1].address):
        assert not reaches(tunnelled, forged, tunnelled.pods["a"][1])


def second_link(network: Lab, name: str, own: str, other: str) -> Namespace:
    """A machine on another interface of the first node, which is its router."""
    node, machine = network.nodes[0].ns, network.namespace(name)
    node.run("ip", "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", machine.name)
    for host, link, address in ((node, name, own), (machine, "eth0", other)):
        host.run("ip", "address", "add", f"{address}/24", "dev", link)
        host.run("ip", "link", "set", link, "up")
    machine.run("ip", "route", "add", "default", "via", own)
    machine.serve(name)
    # Now they know each other.
    retry(partial(node.ask, other, ECHO_PORT), 60)
    return machine


def test_addresses_of_nodes_and_their_pods_are_refused_on_another_interface(direct: Lab, tunnelled: Lab) -> None:
    public = second_link(direct, "public", "203.0.113.1", "203.0.113.2")
    for forged in ("10.244.2.9", direct.nodes[1].address):
        assert not arrives(direct, partial(send, public, forged, direct.pods["a"][1], b"?"))
    public = second_link(tunnelled, "public", "203.0.113.1", "203.0.113.2")
    n1, n2 = tunnelled.nodes
    assert not arrives(tunnelled, partial(send, public, n2.address, n1.address, into_tunnel(tunnelled), VXLAN_PORT))


def test_a_node_is_a_router_only_for_pods_trusted_networks_and_its_own_containers(direct: Lab) -> None:
    n1, (pod, _) = direct.nodes[0], direct.pods["a"]
    private = second_link(direct, "private", "172.30.0.1", "172.30.0.2")
    container = second_link(direct, "docker0", "172.17.0.1", "172.17.0.2")
    with pytest.raises(TimeoutError):
        direct.outside.ask("172.30.0.2", ECHO_PORT, timeout=0.3)
    with n1.trusting(f"{STRANGER}/32"):
        assert direct.outside.ask("172.30.0.2", ECHO_PORT) == f"private {STRANGER}"
    for client in (pod, container):
        assert client.ask("172.30.0.2", ECHO_PORT).startswith("private ")
    published = f"PREROUTING -t nat -p tcp --dport 8000 -j DNAT --to-destination 172.17.0.2:{ECHO_PORT}"
    n1.ns.run("iptables", "-A", *published.split())
    assert private.ask("172.30.0.1", 8000) == "docker0 172.30.0.2"


def test_route_localnet_does_not_open_loopback(direct: Lab) -> None:
    n1, neighbour = direct.nodes[0], second_link(direct, "near", "172.31.0.1", "172.31.0.2")
    for host in (n1.ns, neighbour):
        host.sysctl("net/ipv4/conf/all/route_localnet", "1")
    with listening(n1.ns) as server:
        for address in ("127.0.0.1", n1.address):
            send(neighbour, "172.31.0.2", address, address.encode())
        assert server.recv(99).decode() == n1.address


def test_nodes_with_several_addresses_reach_each_others_pods(direct: Lab) -> None:
    n2, pod = direct.nodes[1], direct.pods["a"][1]
    # The kernel prefers the first address of a network.
    for verb, address in (("del", n2.address), ("add", f"{NETWORK}.112"), ("add", n2.address)):
        n2.ns.run("ip", "address", verb, f"{address}/24", "dev", "eth0")
    n2.ns.run("ip", "address", "add", "fd00:77::2/64", "dev", "eth0", "nodad")
    retry(lambda: n2.ns.ask(pod, ECHO_PORT, timeout=1) == f"a {n2.address}", 60)
    retry(lambda: n2.ns.ask(second(pod), ECHO_PORT, timeout=1) == f"a {second('10.244.2.1')}", 60)
    expose(direct, "echo", "10.96.3.4", pod, ECHO_PORT, NODE_PORT + 2, "TCP")
    expose(direct, "echo6", "fd00:10:96::34", second(pod), ECHO_PORT, NODE_PORT + 3, "TCP")
    for client in (direct.outside, direct.pod("b", n2)[0]):
        assert client.ask(n2.address, NODE_PORT + 2) == f"a {n2.address}"
    assert direct.outside.ask("fd00:77::2", NODE_PORT + 3).startswith("a ")


def test_a_node_with_two_interfaces_in_one_network_takes_pod_traffic_on_both(direct: Lab) -> None:
    n1, pod = direct.nodes[0], direct.pods["a"][1]
    # It stands for a node that got the ARP answer of the other interface.
    other = direct.namespace("flux")
    n1.ns.run("ip", "link", "add", "wlan0", "type", "veth", "peer", "name", "eth0", "netns", other.name)
    n1.ns.run("ip", "address", "add", f"{NETWORK}.111/24", "dev", "wlan0", "metric", "600")
    n1.ns.run("ip", "link", "set", "wlan0", "up")
    other.run("ip", "address", "add", f"{NETWORK}.113/24", "dev", "eth0")
    other.run("ip", "link", "set", "eth0", "up")
    other.run("ip", "route", "add", "default", "via", n1.address)
    retry(lambda: arrives(direct, partial(send, other, "10.244.2.9", pod, b"?")), 60)
    assert not arrives(direct, partial(send, other, "10.244.1.200", pod, b"?"))
    n1.ns.run("ip", "link", "del", "wlan0")


def test_vxlan_accepts_only_nodes_even_if_every_network_is_trusted(tunnelled: Lab) -> None:
    n1 = tunnelled.nodes[0]
    attempt = partial(send, tunnelled.outside, STRANGER, n1.address, into_tunnel(tunnelled), VXLAN_PORT)
    assert not reaches(tunnelled, STRANGER, SERVICE)
    assert not arrives(tunnelled, attempt)
    with n1.trusting("0.0.0.0/0"):
        assert not arrives(tunnelled, attempt)
    n1.put("nodes", node_document("n3", STRANGER, "10.244.3.0/24"))
    n1.in_force()
    assert arrives(tunnelled, attempt)
    n1.remove("nodes", "n3")
    n1.in_force()
    assert not arrives(tunnelled, attempt)


def test_pods_and_services_cannot_send_into_the_tunnel(tunnelled: Lab) -> None:
    n1, n2 = tunnelled.nodes
    near, far = tunnelled.pod("near", n1), tunnelled.pod("far", n2)
    packet = into_tunnel(tunnelled)
    n1.ns.run("ip", "address", "add", f"{NETWORK}.111/24", "dev", "eth0")
    for pod, own in (near, far):
        assert pod.ask(tunnelled.pods["a"][1], ECHO_PORT) == f"a {own}"
        for address in (n1.address, f"{NETWORK}.111", "10.244.1.1"):
            assert not arrives(tunnelled, partial(send, pod, own, address, packet, VXLAN_PORT))
            with pod.socket(socket.SOCK_DGRAM) as sender:
                sender.setsockopt(socket.IPPROTO_UDP, _UDP_SEGMENT, len(packet))
                both = into_tunnel(tunnelled, VNI + 1) + packet
                assert not arrives(tunnelled, partial(sender.sendto, both, (address, VXLAN_PORT)))
    expose(tunnelled, "detour", "10.96.3.5", f"{NETWORK}.111", VXLAN_PORT, NODE_PORT + 4, "UDP")
    assert not arrives(tunnelled, partial(send, tunnelled.outside, STRANGER, n2.address, packet, NODE_PORT + 4))


def test_the_rules_hold_beside_a_firewall_and_without_agent_or_masters(tunnelled: Lab) -> None:
    n1, n2 = tunnelled.nodes
    pod, (far, own) = tunnelled.pods["a"][1], tunnelled.pod("far", n2)

    def check() -> None:
        assert far.ask(pod, ECHO_PORT) == f"a {own}"
        with pytest.raises(TimeoutError):
            tunnelled.outside.ask(pod, ECHO_PORT, timeout=0.3)

    n1.kill()
    n1.ns.run("iptables", "-I", "FORWARD", "-j", "ACCEPT")
    check()
    before = n1.ns.run("nft", "-a", "list", "table", "inet", "kybern-sources")
    n1.start(reaches_api=False)
    n1.guarded()
    assert n1.ns.run("nft", "-a", "list", "table", "inet", "kybern-sources") == before
    n1.ns.run("nft", "flush", "ruleset")
    retry(lambda: "kybern-sources" in n1.ns.run("nft", "list", "tables"), 60)
    check()
    # As after an upgrade: a tunnel, and no rules yet.
    n1.kill()
    n1.ns.run("nft", "flush", "ruleset")
    n1.start(reaches_api=False)
    n1.guarded()
    check()
    n1.kill()
    n1.start()
    n1.ready()


def test_with_wireguard_no_plain_pod_traffic_gets_in(tmp_path: Path) -> None:
    with lab(tmp_path, "iptables", {"pod_transport": "wireguard"}) as network:
        n1, n2 = network.nodes
        exchange_keys(network)
        prepare(network)
        pod, (far, own) = network.pods["a"][1], network.pod("far", n2)
        retry(partial(far.ask, pod, ECHO_PORT, timeout=1), 60)
        for source in (STRANGER, n2.address, own):
            assert not reaches(network, source, pod)
        with n1.trusting("0.0.0.0/0"):
            assert not reaches(network, own, pod)
        # Counts what the rules let through.
        n1.ns.run("iptables", "-A", "INPUT", "-p", "udp", "--dport", str(WIREGUARD_PORT), "-m", "length", "--length=29")
        for sender, source in ((far, own), network.pods["a"], (n2.ns, n2.address)):
            send(sender, source, n1.address, b"?", WIREGUARD_PORT)
        [counter] = (line for line in n1.ns.run("iptables-save", "-c").splitlines() if "--length" in line)
        assert counter.startswith("[1:29]")


def test_pods_of_a_cni_plugin_are_closed_too(tmp_path: Path) -> None:
    with lab(tmp_path, "iptables", {"pod_transport": "cni"}) as network:
        configure(tmp_path)
        prepare(network)
        pod, (_, neighbour) = network.pods["a"][1], network.pod("b", network.nodes[0])
        for source, destination in ((STRANGER, pod), (STRANGER, SERVICE), (neighbour, pod)):
            assert not reaches(network, source, destination)
        with network.nodes[0].trusting(f"{STRANGER}/32"):
            assert reaches(network, STRANGER, pod)


def test_without_these_rules_only_a_cluster_that_trusts_everybody_gets_a_pod_network(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "nft").symlink_to("/bin/false")
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with contextlib.closing(Lab(tmp_path, "iptables", {}, routed=False)) as network:
        n1 = network.nodes[0]
        n1.start()
        retry(lambda: n1.log().count("the rules that keep other machines out are not up to date") > 1, 60)
        assert "kyb0" not in n1.ns.run("ip", "link")
        with n1.trusting("0.0.0.0/0"):
            retry(lambda: "kyb0" in n1.ns.run("ip", "link"), 60)
