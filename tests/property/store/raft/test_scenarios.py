"""What chance found once, or hardly ever would, made on purpose on simulated hosts."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.property.store.raft.hosted_cluster import Cluster, make
from tests.property.store.raft.steps import found, leader, run, until
from tests.unit.store.raft.nodes import configuration_of


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return make(tmp_path, 0, monkeypatch)


async def votes(world: Cluster, name: str) -> None:
    """Wait until a member votes, and knows it."""
    await until(lambda: name in configuration_of(world.lives[name].node).voters, f"{name} votes")


async def add(world: Cluster, name: str) -> None:
    """Have the leader await a member at its address."""
    leader_node = leader(world)
    address = world.configs[name].peer_address
    world.ask(
        leader_node, world.change("add", world.lives[leader_node].node.add_member("", address, "", learner=False))
    )
    await until(lambda: world.counts["add"] > 0, "the member is awaited")
    world.counts["add"] = 0


def test_joining_member_is_found_by_a_leader_missing_from_its_config(world: Cluster) -> None:
    async def scenario() -> None:
        await found(world, "a", "b")
        # Their files are of the same time, and neither names the other.
        for name in ("m1", "m2"):
            world.configure(name, ("a", "b"), joins=True)
            world.start(name)
        await add(world, "m1")
        await votes(world, "m1")
        leader_node = leader(world)
        world.ask(
            leader_node,
            world.change(
                "transfer", world.lives[leader_node].node.transfer_leadership(world.lives["m1"].node.member_id)
            ),
        )
        await until(lambda: leader(world) == "m1", "m1 leads")
        await add(world, "m2")
        # The founders know it, and only the leader can tell the group its name.
        await votes(world, "m2")

    run(world, scenario)
