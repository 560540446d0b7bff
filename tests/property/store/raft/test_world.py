"""Raft's promises under loss, repetition, reordering, partitions and crashes, on many seeds."""

from __future__ import annotations

import collections
import os
import random
from pathlib import Path

import pytest
from pysyncobj import syncobj as stock

from store.raft.consensus import replication
from tests.property.store.raft.disturbances import play
from tests.property.store.raft.world import World
from tests.seeds import tiered

# KYBERN_SEEDS=500 looks further than CI does.
_SEEDS = int(os.environ.get("KYBERN_SEEDS", "5"))
_ROUNDS = 60


@pytest.mark.parametrize("seed", tiered(range(_SEEDS)))
@pytest.mark.parametrize("count", [3, 5])
def test_raft_invariants_hold(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, seed: int, count: int
) -> None:
    world = World(tmp_path, random.Random(seed), tuple("abcde"[:count]))
    monkeypatch.setattr(stock, "monotonicTime", lambda: world.now)
    # Small appends, so that a follower is often in the middle of catching up.
    monkeypatch.setattr(replication, "_APPEND_BYTES", 60)
    play(world, seed, _ROUNDS)
    _heal(world)
    settled = {name: member.applied for name, member in world.members.items()}
    first = settled["a"]
    assert all(applied == first for applied in settled.values())
    assert world.acknowledged <= set(first)
    assert max(collections.Counter(first).values()) == 1
    # No leader came to believe that a member forgot what it had acknowledged.
    assert "lost entries" not in caplog.text
    # Not only safe: something was done all the while.
    assert len(world.acknowledged) > 20
    assert world.reads_answered > 20
    assert bool(world.snapshots) == bool(world.snapshot_every)
    for member in world.members.values():
        member.journal.close()


def _heal(world: World) -> None:
    world.loss = 0.0
    world.blocked.clear()
    for member in world.members.values():
        member.disk_speed = 0.9
    for name in world.names:
        if name not in world.members:
            world.restart(name)
    for _ in range(3000):
        world.step()
        for name in world.names:
            if name not in world.members:
                world.restart(name)
        ends = {member.raft.applied_index for member in world.members.values()}
        waiting = any(member.pending or member.pending_reads for member in world.members.values())
        leads = any(member.raft.may_read for member in world.members.values())
        if len(ends) == 1 and leads and not waiting:
            return
    # Commands that were lost on their way to a leader that still leads stay unknown; all else must have settled.
    assert len({member.raft.applied_index for member in world.members.values()}) == 1
