"""With real packets: forged source addresses, flushed rules, large and broken policies, and MTU changes."""

from __future__ import annotations

import socket
import struct
import time
from ipaddress import IPv4Address, IPv6Address
from typing import Any

import pytest

from node.network.ipam import mac_of
from node.network.source_guard import ALLOWED_SOURCES
from tests.lab.network.dual_stack import CLUSTER, second
from tests.lab.network.hosts import Lab, Namespace, Node, lab, retry
from tests.lab.network.packets import listening, mac, send, udp_packet
from tests.lab.network.policies import policy, reaches
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document

pytestmark = pytest.mark.lab

__all__ = ["CLUSTER"]

GATEWAY = "10.244.1.1"
Pods = dict[str, tuple[Namespace, str]]


@pytest.fixture
def pods(network: Lab) -> Pods:
    """Three pods of the first node; `vpn` has a namespace of its own."""
    node = network.nodes[0]
    by_name = {name: network.pod(name, node) for name in ("vpn", "db", "web")}
    for name, (_, address) in by_name.items():
        document = {
            "metadata": {"namespace": "vpn" if name == "vpn" else "shop", "name": name, "labels": {"app": name}},
            "spec": {"nodeName": node.name, "containers": [{"name": "c"}]},
            "status": {"phase": "Running", "podIP": address},
        }
        network.put("pods", document)
    network.in_force()
    retry(lambda: node.ns.run("nft", "list", "table", "bridge", "kybern-sources").count("chain kyv") == 3, 60)
    return by_name


def forged_arrives(pods: Pods, source: str, destination: str, own: str) -> bool:
    """An honest packet follows the forged one on the same path, so nothing has to be waited out."""
    sender = pods["vpn"][0]
    with listening(pods["db"][0]) as server:
        send(sender, own, destination, b"honest")
        assert server.recv(99) == b"honest"
        send(sender, source, destination, b"forged")
        send(sender, own, destination, b"honest")
        return server.recv(99) == b"forged"


def send_frame(sender: Namespace, frame: bytes) -> None:
    with sender.socket(socket.SOCK_RAW, None, socket.AF_PACKET) as raw:
        raw.sendto(frame, ("eth0", 0))


def test_a_pod_cannot_forge_its_source_address_unless_its_namespace_allows_it(network: Lab, pods: Pods) -> None:
    own, db, web = (pods[name][1] for name in ("vpn", "db", "web"))
    assert not forged_arrives(pods, web, db, own)
    assert not forged_arrives(pods, second(web), second(db), second(own))
    ranges = f"{web}/32, {second(web)}/128"
    network.put("namespaces", {"metadata": {"name": "vpn", "annotations": {ALLOWED_SOURCES: ranges}}})
    retry(lambda: forged_arrives(pods, web, db, own), 60)
    assert forged_arrives(pods, second(web), second(db), second(own))
    assert not forged_arrives(pods, "10.244.1.200", db, own)
    network.remove("namespaces", "vpn")
    retry(lambda: not forged_arrives(pods, web, db, own), 60)


def test_a_pod_cannot_poison_neighbour_tables_or_pass_the_gateway_by(network: Lab, pods: Pods) -> None:
    (sender, own), (target, db), (_, web) = (pods[name] for name in ("vpn", "db", "web"))
    node = network.nodes[0].ns
    node.sysctl("net/ipv4/neigh/kyb0/locktime", "0")
    assert reaches(node, web)
    retry(lambda: reaches(node, second(web)), 60)
    claim = mac(own) + IPv4Address(web).packed
    send_frame(sender, b"\xff" * 6 + mac(own) + struct.pack("!HHHBBH", 0x806, 1, 0x800, 6, 4, 2) + claim + claim)
    with sender.socket(socket.SOCK_RAW, None, socket.AF_PACKET) as raw:
        addresses = IPv6Address(second(own)).packed + IPv6Address("ff02::1").packed
        advert = struct.pack("!BBHI", 136, 0, 0, 1 << 29) + IPv6Address(second(web)).packed + b"\2\1" + mac(own)
        total = sum(struct.unpack("!32H", addresses + advert)) + len(advert) + 58
        advert = advert[:2] + struct.pack("!H", 0xFFFF - total % 0xFFFF) + advert[4:]
        packet = struct.pack("!IHBB", 6 << 28, len(advert), 58, 255) + addresses + advert
        raw.sendto(b"\x33\x33\0\0\0\1" + mac(own) + b"\x86\xdd" + packet, ("eth0", 0))
    with listening(target) as server:
        for receiver, data in ((mac(db), b"direct"), (b"\xff" * 6, b"flooded"), (mac(GATEWAY), b"routed")):
            send_frame(sender, receiver + mac(own) + b"\x08\x00" + udp_packet(own, db, data))
        assert server.recv(99) == b"routed"
    for address in (web, second(web)):
        assert mac_of(IPv4Address(web)) in node.run("ip", "neigh", "show", address)


def ruleset(node: Node) -> list[str]:
    lines = node.ns.run("nft", "-s", "list", "ruleset").splitlines()
    # The fingerprint's chain keeps earlier ones.
    return sorted(line for line in lines if "return comment" not in line)


def test_flushed_rules_are_restored_without_waiting_for_the_periodic_resync(network: Lab, pods: Pods) -> None:
    """Only Services are compared often in this lab; the other tables would wait for a minute."""
    node = network.nodes[0]
    network.put("services", service_document("db", "10.96.0.50"))
    network.put("endpointslices", slice_document([endpoint(pods["db"][1])], service="db"))
    network.put("networkpolicies", policy("closed", {"app": "db"}))
    network.in_force()
    before = ruleset(node)
    for command in (
        "nft flush ruleset",
        "nft flush chain inet kybern-policies forward",
        "nft flush map ip6 kybern-policies ingress",
        "nft flush chain bridge kybern-sources prerouting",
        "nft delete table inet kybern-sources",
        "iptables -t nat -F POSTROUTING",
    ):
        node.ns.run(*command.split())
        began = time.monotonic()
        retry(lambda: ruleset(node) == before, 20)
        print(f"\nafter `{command}` the rules were back within {time.monotonic() - began:.2f} s")
    network.remove("networkpolicies", "closed", "shop")


def test_a_large_policy_works_and_a_broken_one_closes_only_its_pods(network: Lab, pods: Pods) -> None:
    (vpn, blocked), (_, db), (web, admitted) = (pods[name] for name in ("vpn", "db", "web"))
    holes = [f"{blocked}/32", *(f"11.{n >> 8}.{n & 255}.7/32" for n in range(2000))]
    peers: list[dict[str, Any]] = [
        {"ipBlock": {"cidr": "0.0.0.0/0", "except": holes}},
        {"ipBlock": {"cidr": "::/0", "except": [f"{second(blocked)}/128", *(f"::{n}:0/112" for n in range(1, 99, 2))]}},
    ]
    network.put("networkpolicies", policy("large", {"app": "db"}, ingress=[{"from": peers}]))
    rules = [{}, {"from": [{"ipBlock": {"cidr": "fd00::%x }/64"}}]}]
    network.put("networkpolicies", policy("broken", {"app": "web"}, ingress=rules))
    network.in_force()
    for address in (db, second(db)):
        retry(lambda: reaches(web, address), 60)  # noqa: B023 - called at once
        assert not reaches(vpn, address)
    assert not reaches(vpn, admitted)
    assert "NetworkPolicy shop/broken: it allows nothing: ipBlock" in network.nodes[0].log()

    def tables() -> list[str]:
        # A table that is written anew gets another handle.
        return [
            line for line in network.nodes[0].ns.run("nft", "-a", "list", "ruleset").splitlines() if "table" in line
        ]

    before = tables()
    network.nodes[0].kill()
    network.nodes[0].start()
    network.nodes[0].ready()
    network.in_force()
    assert tables() == before
    for name in ("large", "broken"):
        network.remove("networkpolicies", name, "shop")


def test_an_mtu_change_leaves_another_clusters_pods_alone(
    network: Lab, pods: Pods, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with lab(tmp_path_factory.mktemp("other")) as other:
        twin, address = other.pod("twin", other.nodes[0])
        assert address == pods["vpn"][1]
        for host, changed, unchanged in ((other, twin, pods["vpn"][0]), (network, pods["vpn"][0], twin)):
            mtu = 1400 if host is other else 1300
            host.nodes[0].ns.run("ip", "link", "set", "eth0", "mtu", str(mtu))
            retry(lambda: f"mtu {mtu}" in changed.run("ip", "link", "show", "eth0"), 60)  # noqa: B023
            assert f"mtu {mtu}" not in unchanged.run("ip", "link", "show", "eth0")
