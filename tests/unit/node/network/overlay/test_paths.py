"""Which paths are allowed, and what nodes publish."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network, ip_address

import msgspec
import pytest

from kybern.api.records.nodes.node_network import ANNOTATION, NodeNetwork
from kybern.api.types import Node
from node.network.linux.routes import Reachability
from node.network.overlay import wireguard_keys
from node.network.overlay.paths import candidates
from node.network.overlay.peers import Peer, peers_of
from node.network.overlay.publisher import describe
from node.network.perimeter import members_of
from tests.unit.node.proxy.objects import SETTINGS

OWN = Peer("n1", IPv4Network("10.244.1.0/24"), IPv4Address("10.0.0.1"), "a", answers=True, has_wireguard=True)
NEAR = replace(OWN, name="n2", pods=IPv4Network("10.244.2.0/24"), address=IPv4Address("10.0.0.2"))
OLD = replace(NEAR, answers=False, has_wireguard=False)
PUBLIC = replace(NEAR, address=IPv4Address("198.51.100.2"))
HIDDEN = replace(NEAR, nat=IPv4Address("198.51.100.2"))
RELAY = replace(NEAR, name="n3", pods=IPv4Network("10.244.3.0/24"))
LINK, ROUTED, NONE = 7, Reachability.ROUTED, Reachability.NONE


@pytest.mark.parametrize(
    ("transport", "peer", "way", "expected"),
    [
        ("auto", NEAR, LINK, "WIREGUARD ROUTE VXLAN"),
        ("auto", NEAR, ROUTED, "WIREGUARD VXLAN"),
        ("auto", replace(NEAR, has_wireguard=False), LINK, "ROUTE VXLAN"),
        ("auto", PUBLIC, ROUTED, "WIREGUARD"),
        ("auto", replace(PUBLIC, has_wireguard=False), LINK, "WIREGUARD"),
        ("vxlan", PUBLIC, ROUTED, "VXLAN"),
        ("vxlan", NEAR, LINK, "VXLAN"),
        ("direct", NEAR, LINK, "ROUTE"),
        ("direct", NEAR, ROUTED, ""),
        ("wireguard", NEAR, LINK, "WIREGUARD"),
        *((transport, HIDDEN, LINK, "WIREGUARD RELAY") for transport in ("auto", "vxlan", "direct", "wireguard")),
        # It has this node's own address.
        ("auto", HIDDEN, NONE, "WIREGUARD RELAY"),
        ("auto", replace(PUBLIC, nat=HIDDEN.nat, has_wireguard=False), ROUTED, "WIREGUARD"),
        # What an agent of 0.2.0 chooses at its end.
        ("auto", OLD, LINK, "ROUTE"),
        ("auto", OLD, ROUTED, "VXLAN"),
        ("auto", replace(OLD, address=PUBLIC.address), ROUTED, "VXLAN"),
        ("auto", OLD, NONE, ""),
        ("vxlan", OLD, LINK, "VXLAN"),
        ("wireguard", OLD, LINK, "WIREGUARD"),
    ],
)
def test_allowed_paths(transport: str, peer: Peer, way: int | Reachability, expected: str) -> None:
    allowed = candidates(transport, OWN, peer, way, [OWN, peer, RELAY])
    assert " ".join(path.kind.name for path in allowed) == expected


@pytest.mark.parametrize(
    ("seen", "nat"),
    [("10.0.0.1", ""), ("198.51.100.1", ""), ("127.0.0.1", ""), ("203.0.113.9", "203.0.113.9"), (None, "earlier")],
)
def test_a_node_is_behind_nat_if_its_master_sees_an_address_that_it_lacks(seen: str | None, nat: str) -> None:
    local = [*map(ip_address, ("10.0.0.1", "172.17.0.1", "198.51.100.1", "2001:db8::1"))]
    network = describe(SETTINGS, local, IPv4Address(seen) if seen else None, NodeNetwork("earlier"), wg=True)
    assert network == NodeNetwork(nat, ("198.51.100.1",), wireguard=True)


def node(number: int, network: str) -> Node:
    annotations = {ANNOTATION: network, wireguard_keys.ANNOTATION: f"{number}" * 42 + "0="}
    document = {
        "metadata": {"name": f"n{number}", "annotations": annotations},
        "spec": {"podCIDR": f"10.244.{number}.0/24"},
        "status": {"addresses": [{"type": "InternalIP", "address": f"192.168.7.{number}"}]},
    }
    return msgspec.convert(document, Node)


@pytest.mark.parametrize(
    "text",
    [
        "[",
        '{"nat": 5}',
        '{"nat": "127.0.0.1", "endpoints": ["169.254.0.1", "224.0.0.1", "10.244.1.5", "::1", "1.2.3.4\\n[Peer]"]}',
    ],
)
def test_published_addresses_that_cannot_be_a_hosts_are_ignored(text: str) -> None:
    [peer] = peers_of([node(2, text)], "n1", SETTINGS.pods)
    assert (peer.nat, peer.endpoints) == (None, ())


def test_the_private_address_of_a_node_behind_nat_opens_nothing() -> None:
    plain, hidden = '{"wireguard": true}', '{"wireguard": true, "nat": "198.51.100.2"}'
    members = members_of([node(1, plain), node(2, plain), node(3, hidden)], replace(SETTINGS, node="n1"))
    assert sorted(map(str, members.addresses)) == ["192.168.7.1", "192.168.7.2"]
    assert members.sealed == {IPv4Network("10.244.3.0/24")}
