"""A quiet member wakes up rarely, and still notices a fault in time. All on virtual time."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.property.store.raft.hosted_cluster import Cluster, make
from tests.property.store.raft.steps import found, leader, run
from tests.unit.store.raft.nodes import replica_of


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cluster:
    return make(tmp_path, 0, monkeypatch)


async def quiet_followers(world: Cluster) -> list[str]:
    """The followers of a new group, just after they have begun a rest."""
    await found(world, "a", "b", "c")
    await asyncio.sleep(5.01 - asyncio.get_running_loop().time() % 1)
    return [name for name in world.lives if name != leader(world)]


def spy(world: Cluster, name: str, method: str) -> Mock:
    raft = replica_of(world.lives[name].node).raft
    calls = Mock(wraps=getattr(raft, method))
    setattr(raft, method, calls)
    return calls


def test_an_idle_group_ticks_rarely_and_keeps_its_heartbeats(world: Cluster) -> None:
    async def scenario() -> None:
        follower, _ = await quiet_followers(world)
        following, leading = spy(world, follower, "tick"), spy(world, leader(world), "tick")
        heartbeats = spy(world, follower, "receive")
        await asyncio.sleep(10)
        assert following.call_count <= 21
        assert leading.call_count <= 100
        assert heartbeats.call_count >= 95

    run(world, scenario)


@pytest.mark.parametrize("killed", [False, True])
def test_a_resting_follower_does_not_oversleep_its_election(world: Cluster, killed: bool) -> None:
    async def scenario() -> None:
        rafts = [replica_of(world.lives[name].node).raft for name in await quiet_followers(world)]
        if killed:
            world.kill(leader(world))
        else:
            world.lives[leader(world)].process.stop()
        while not any(raft.leads for raft in rafts):
            assert min(raft.until_due() for raft in rafts) > -0.06
            await asyncio.sleep(0.01)

    run(world, scenario)


def test_a_resting_follower_notices_a_hung_disk(world: Cluster) -> None:
    async def scenario() -> None:
        follower = world.lives[(await quiet_followers(world))[0]]
        follower.process.disk_hangs = True
        world.ask(leader(world), world.propose(world.lives[leader(world)], b"x"))
        await asyncio.sleep(follower.process.config.election_timeout_max + 0.25)
        assert replica_of(follower.node).disk.stalled
        follower.process.disk_hangs = False

    run(world, scenario)
