"""A node notices that its address is gone, and other nodes' odd addresses and ranges get no routes."""

from __future__ import annotations

import json
from ipaddress import IPv4Address, IPv4Network

import pytest

from kybern.client import kinds
from node.network.linux.host_addresses import HostAddresses
from node.network.overlay.peers import peers_of

PODS = IPv4Network("10.244.0.0/16")
OLD, NEW = "192.168.7.11", "192.168.7.150"


@pytest.mark.parametrize(
    ("listening", "history", "lost"),
    [
        (OLD, [[OLD], [NEW]], True),
        (OLD, [[NEW]], True),
        (OLD, [[OLD], [NEW], [NEW, OLD]], False),
        ("0.0.0.0", [[OLD], [NEW]], True),
        ("0.0.0.0", [[NEW]], False),
    ],
    ids=["changed", "changed before the start", "back again", "listening on all", "translated address"],
)
def test_a_lost_address_is_reported_with_the_new_one(listening, history, lost):
    readings = (frozenset(map(IPv4Address, [*texts, "10.244.1.1"])) for texts in history)
    addresses = HostAddresses(IPv4Address(OLD), IPv4Address(listening), [PODS], lambda: next(readings))
    assert all(addresses.refresh() for _ in history)
    assert (f"address {OLD}; the host has {NEW}. " in addresses.problem) is lost
    assert bool(addresses.problem) is lost


@pytest.mark.parametrize(
    ("address", "pods"),
    [(OLD, "0.0.0.0/0"), (OLD, "10.244.2.0/32"), ("127.0.0.1", "10.244.2.0/24"), ("10.244.1.5", "10.244.2.0/24")],
)
def test_a_node_with_an_impossible_address_or_range_is_no_peer(address, pods):
    def node(name, address, pods):
        status = {"addresses": [{"type": "InternalIP", "address": address}]}
        document = {"metadata": {"name": name}, "spec": {"podCIDR": pods}, "status": status}
        return kinds.NODES.read(json.dumps(document).encode())

    peers = peers_of([node("odd", address, pods), node("good", NEW, "10.244.3.0/24")], "own", PODS)
    assert [peer.name for peer in peers] == ["good"]
