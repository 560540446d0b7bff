"""Keys of WireGuard, and what the tunnel is told of its peers."""

from __future__ import annotations

import pathlib
import stat
from ipaddress import IPv4Address, IPv4Network
from typing import Any

import msgspec
import pytest

from kybern.api.types import Node, decode
from node.network.overlay import paths
from node.network.overlay.paths import Kind, Path
from node.network.overlay.peers import Peer, peers_of
from node.network.overlay.transport import Plan, remotes_of
from node.network.overlay.wireguard import Remote, Session, next_endpoint, section
from node.network.overlay.wireguard_keys import ANNOTATION, is_key, load_or_generate


def node(number: int, key: str, made: str = "2026-01-01T00:00:00Z") -> Node:
    document: dict[str, Any] = {
        "metadata": {"name": f"n{number}", "annotations": {ANNOTATION: key}, "creationTimestamp": made},
        "spec": {"podCIDR": f"10.244.{number}.0/24"},
        "status": {"addresses": [{"type": "InternalIP", "address": f"192.168.7.1{number}"}]},
    }
    return decode(msgspec.json.encode(document), Node)


def test_wireguard_key_is_generated_once_with_owner_only_permissions(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "wireguard.key"
    generated_key = load_or_generate(path)
    assert load_or_generate(path) == generated_key
    assert is_key(generated_key.private)
    assert is_key(generated_key.public)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert generated_key.private not in repr(generated_key)
    path.write_text("something else")
    assert load_or_generate(path) == generated_key
    assert path.read_text().strip() == generated_key.private
    path = tmp_path / "never-read.key"
    path.write_text("something else")
    with pytest.raises(OSError, match="is not a WireGuard key; remove it"):
        load_or_generate(path)


def peer(number: int, key: str) -> Peer:
    return Peer(f"n{number}", IPv4Network(f"10.244.{number}.0/24"), IPv4Address(f"192.168.7.1{number}"), key)


def test_a_key_may_send_from_its_own_range_and_from_those_that_it_relays() -> None:
    relayed = Path(Kind.RELAY, IPv4Address("10.244.2.0"))
    plans = [
        Plan(peer(2, "relay"), paths.ROUTE),
        Plan(peer(3, "hidden"), relayed, trying=frozenset({Kind.WIREGUARD})),
        Plan(peer(4, ""), paths.WIREGUARD),
        Plan(peer(5, "direct"), paths.WIREGUARD),
        Plan(peer(6, "unused"), paths.VXLAN),
    ]
    assert {remote.key: sorted(map(str, remote.ranges)) for remote in remotes_of(plans)} == {
        "relay": ["10.244.2.0/24", "10.244.3.0/24"],
        "hidden": ["10.244.3.0/32"],
        "direct": ["10.244.5.0/24"],
    }


def test_only_what_differs_is_written() -> None:
    remote = Remote("key", frozenset({IPv4Network("10.244.2.0/24")}), (), keepalive=True)
    assert section(remote, Session(), "192.168.7.12:51820") == [
        "[Peer]",
        "PublicKey = key",
        "AllowedIPs = 10.244.2.0/24",
        "PersistentKeepalive = 20",
        "Endpoint = 192.168.7.12:51820",
    ]
    assert not section(remote, Session(allowed=frozenset({"10.244.2.0/24"}), keepalive=20), "")


@pytest.mark.parametrize(
    ("known", "earlier", "overdue", "expected"),
    [
        (0, (), False, 1),
        (1, (1, 2), False, 0),
        (1, (1, 2), True, 2),
        (2, (1, 2), True, 1),
        # The peer has called from elsewhere.
        (9, (1, 2), False, 0),
        (9, (1, 2), True, 1),
        # It has published another address.
        (9, (9,), False, 1),
    ],
)
def test_endpoints_are_tried_in_turn_and_one_that_works_stays(
    known: int, earlier: tuple[int, ...], overdue: bool, expected: int
) -> None:
    remote = Remote("key", frozenset(), (IPv4Address(1), IPv4Address(2)))
    session = Session(IPv4Address(known) if known else None)
    chosen = next_endpoint(remote, session, [*map(IPv4Address, earlier)], overdue=overdue)
    assert int(chosen or 0) == expected


def test_invalid_or_duplicate_public_key_annotations_are_ignored(tmp_path: pathlib.Path) -> None:
    key = load_or_generate(tmp_path / "key").public
    nodes = [
        node(2, key, "2026-01-02T00:00:00Z"),
        node(3, key),
        node(4, f"{key}\nAllowedIPs = 0.0.0.0/0"),
        node(5, "a" * 44),
    ]
    assert {peer.name: peer.key for peer in peers_of(nodes, "n1")} == {"n2": "", "n3": key, "n4": "", "n5": ""}
