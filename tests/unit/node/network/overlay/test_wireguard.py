"""Keys of WireGuard, and what the tunnel is told of its peers."""

from __future__ import annotations

import stat
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.api.types import Node, decode
from node.network.overlay.peers import Peer, peers_of
from node.network.overlay.wireguard import configuration
from node.network.overlay.wireguard_keys import ANNOTATION, is_key, load_or_generate


def node(number: int, key: str, made: str = "2026-01-01T00:00:00Z") -> Node:
    document: dict[str, Any] = {
        "metadata": {"name": f"n{number}", "annotations": {ANNOTATION: key}, "creationTimestamp": made},
        "spec": {"podCIDR": f"10.244.{number}.0/24"},
        "status": {"addresses": [{"type": "InternalIP", "address": f"192.168.7.1{number}"}]},
    }
    return decode(msgspec.json.encode(document), Node)


def test_wireguard_key_is_generated_once_with_owner_only_permissions(tmp_path: Path) -> None:
    path = tmp_path / "wireguard.key"
    generated_key = load_or_generate(path)
    assert load_or_generate(path) == generated_key
    assert is_key(generated_key.private)
    assert is_key(generated_key.public)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert generated_key.private not in repr(generated_key)
    path.write_text("something else")
    with pytest.raises(OSError, match="is not a WireGuard key; remove it"):
        load_or_generate(path)


def test_peer_allowed_ips_are_its_own_pods_and_a_key_is_required(tmp_path: Path) -> None:
    key = load_or_generate(tmp_path / "key").public
    with_key = Peer("n2", IPv4Network("10.244.2.0/24"), IPv4Address("192.168.7.12"), key)
    without = Peer("n3", IPv4Network("10.244.3.0/24"), IPv4Address("192.168.7.13"))
    text = configuration("secret", 51820, [without, with_key])
    assert text.splitlines() == [
        "[Interface]",
        "PrivateKey = secret",
        "ListenPort = 51820",
        "[Peer]",
        f"PublicKey = {key}",
        "AllowedIPs = 10.244.2.0/24",
        "Endpoint = 192.168.7.12:51820",
    ]


def test_invalid_or_duplicate_public_key_annotations_are_ignored(tmp_path: Path) -> None:
    key = load_or_generate(tmp_path / "key").public
    nodes = [
        node(2, key, "2026-01-02T00:00:00Z"),
        node(3, key),
        node(4, f"{key}\nAllowedIPs = 0.0.0.0/0"),
        node(5, "a" * 44),
    ]
    assert {peer.name: peer.key for peer in peers_of(nodes, "n1")} == {"n2": "", "n3": key, "n4": "", "n5": ""}
