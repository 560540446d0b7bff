"""When the only master moves to a new address, and what its nodes are told."""

from __future__ import annotations

from dataclasses import replace

import pytest
import yaml

from cli.cluster.fleet.planning import plan
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.upkeep import master_address
from cli.cluster.fleet.upkeep.master_address import Move
from kybern.errors import UserError
from tests.unit.cli.cluster.fleet.machines import VERSION, member

OLD = "10.0.0.1"


def new_address(host: Host, *addresses: str, alone: bool = False) -> str:
    facts = {"m1": replace(member(1, masters={"m1": OLD}, address_gone=True), addresses=addresses)}
    facts |= {} if alone else {"m4": member(4)}
    loaded = Inventory(hosts={name: Host(name) for name in facts})
    wanted = Inventory(hosts=loaded.hosts | {"m1": host})
    move = master_address.planned(plan.describe(wanted, facts, VERSION), wanted, loaded)
    assert move is not None
    return move.new


def test_a_new_ssh_destination_or_address_moves_the_master() -> None:
    assert new_address(Host("new"), "10.0.0.9") == "10.0.0.9"
    assert new_address(Host("new"), "10.0.0.9", "203.0.113.1", alone=True) == "203.0.113.1"
    assert new_address(Host("m1", address="10.0.0.9"), "203.0.113.1", "10.0.0.9") == "10.0.0.9"


@pytest.mark.parametrize(
    ("host", "addresses"),
    [
        (Host("m1"), ["10.0.0.9"]),
        (Host("new"), ["203.0.113.1"]),
        (Host("new"), ["10.0.0.9", "192.168.0.9"]),
        (Host("new", address=OLD), ["10.0.0.9"]),
        (Host("new"), []),
    ],
)
def test_an_interface_that_may_only_be_down_moves_nothing(host: Host, addresses: list[str]) -> None:
    with pytest.raises(UserError, match=r"set hosts\.m1\.address"):
        new_address(host, *addresses)


def test_an_address_of_the_pods_is_refused() -> None:
    with pytest.raises(UserError, match="the new address"):
        new_address(Host("new"), "10.244.0.9")


@pytest.mark.parametrize(("before", "after"), [(OLD, "10.0.0.9"), ("10.0.0.2", "10.0.0.9"), ("api.test", "api.test")])
def test_a_node_follows_unless_it_uses_the_endpoint(before: str, after: str) -> None:
    def files(host: str, members: dict[str, str]) -> dict[str, object]:
        return {
            "cluster.yaml": {"endpoint": f"https://{host}:6443", "members": members},
            "node.yaml": {"masters": [f"{host}:6444"]},
        }

    old = {name: yaml.safe_dump(each).encode() for name, each in files(before, {"removed": "10.0.0.2"}).items()}
    node = plan.Machine("m4", Host("m4"), replace(member(4), files=old))
    new = {**old, **master_address.change_for(node, Move("m1", OLD, "10.0.0.9")).files}
    assert {name: yaml.safe_load(data) for name, data in new.items()} == files(after, {"m1": "10.0.0.9"})
