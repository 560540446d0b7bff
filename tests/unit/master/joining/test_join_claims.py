"""Which names and addresses a host with a token may have."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from cli.main import run
from kybern.bootstrap import bundles
from kybern.bootstrap.cluster_file import ClusterFile
from master.joining.claims import address_refusal, name_refusal, renewal_refusal

MASTER, ENDPOINT, N1, FREE = "192.0.2.10", "192.0.2.100", "192.0.2.1", "192.0.2.7"
BEFORE, LOST, AFTER = "2030-01-01T09:00:00Z", "2030-01-01T10:00:00Z", "2030-01-01T11:00:00Z"


def node(name: str, address: str) -> dict[str, Any]:
    lost = {"type": "Ready", "status": "Unknown", "lastTransitionTime": LOST}
    status = {"addresses": [{"type": "InternalIP", "address": address}], "conditions": [lost]}
    return {"metadata": {"name": name}, "status": status}


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> ClusterFile:
    folder: Path = tmp_path_factory.mktemp("master") / "etc"
    addresses = ["--address", MASTER, "--endpoint", f"https://{ENDPOINT}:6443"]
    assert run(["init", "--name", "m1", *addresses, "--dir", str(folder), "--data-dir", str(folder / "data")]) == 0
    return bundles.read_cluster(folder)


@pytest.mark.parametrize(
    ("name", "address", "caller", "text"),
    [
        ("new", N1, FREE, "belongs to the node n1"),
        ("new", N1, N1, "belongs to the node n1"),
        (N1, FREE, FREE, "is an IP address"),
        ("new", MASTER, MASTER, "is a node already"),
        ("m1", MASTER, MASTER, "is a node already"),
        ("new", ENDPOINT, MASTER, "belongs to the masters"),
        ("new", ENDPOINT, ENDPOINT, "belongs to the masters"),
    ],
)
def test_a_node_token_gets_no_address_of_another_machine(
    file: ClusterFile, name: str, address: str, caller: str, text: str
) -> None:
    nodes = [node("n1", N1), node("m1", MASTER)]
    assert text in address_refusal(nodes, file, name, address, caller, master_token=False)


def test_nodes_behind_different_nats_may_have_one_address(file: ClusterFile) -> None:
    home = node("n1", N1)
    assert address_refusal([home], file, "new", N1, FREE, master_token=False)
    home["metadata"]["annotations"] = {"kybern.io/network": '{"nat":"198.51.100.1"}'}
    assert not address_refusal([home], file, "new", N1, FREE, master_token=False)
    for caller in ("198.51.100.1", N1):
        assert "belongs to the node n1" in address_refusal([home], file, "new", N1, caller, master_token=False)


def test_a_master_becomes_a_node_once_with_any_token_and_again_with_a_master_token(file: ClusterFile) -> None:
    assert not address_refusal([], file, "m1", MASTER, MASTER, master_token=False)
    assert not address_refusal([node("m1", MASTER)], file, "m1", MASTER, MASTER, master_token=True)


def test_a_lost_node_is_replaced_from_its_address_or_with_a_newer_token() -> None:
    nodes = [node("n1", N1)]
    assert "new token" in name_refusal(nodes, "n1", FREE, BEFORE)
    assert not name_refusal(nodes, "n1", FREE, AFTER)
    assert not name_refusal(nodes, "n1", N1, BEFORE)


def test_certificate_for_a_reassigned_address_is_not_renewed() -> None:
    assert "belongs to the node n2" in renewal_refusal([node("n1", FREE), node("n2", N1)], "n1", N1)
    assert not renewal_refusal([node("n1", N1), node("n2", N1)], "n1", N1)
