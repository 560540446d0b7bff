"""Raft's promises under loss, repetition, reordering, partitions and crashes, on many seeds."""

from __future__ import annotations

import collections
import itertools
import os
import random
from pathlib import Path

import pytest
from pysyncobj import syncobj as stock

from store.raft.consensus import replication
from tests.property.store.raft.world import World
from tests.seeds import tiered

# KYBERN_SEEDS=500 looks further than CI does.
_SEEDS = int(os.environ.get("KYBERN_SEEDS", "5"))
_ROUNDS = 60
_STEPS = 25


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


def play(world: World, seed: int, rounds: int) -> None:
    """Begin, and let things happen: for some rounds, and for more until there is a snapshot where some are taken."""
    # With and without compaction, with many crashes and few.
    world.snapshot_every = 15 * ((seed + len(world.names) // 2) % 2)
    world.crashes = (0.2, 0.02)[seed % 2]
    random.seed(seed)
    world.start()
    numbers = itertools.count()
    for number in range(3 * rounds):
        if number >= rounds and bool(world.snapshots) == bool(world.snapshot_every):
            break
        disturb(world)
        for _ in range(_STEPS):
            name = world.rng.choice(world.names)
            if name in world.members:
                world.members[name].propose(b"%d" % next(numbers))
                world.members[world.rng.choice(list(world.members))].read()
            world.step()


def disturb(world: World) -> None:
    rng = world.rng
    world.loss = rng.choice((0.0, 0.0, 0.1, 0.3))
    # A partition lasts for some rounds: longer than an election takes.
    if rng.random() < 0.2:
        world.blocked.clear()
    if rng.random() < 0.15:
        # One member is cut off, in one direction or both.
        leaders = [name for name, member in world.members.items() if member.raft.leads]
        victim = rng.choice([*world.names, *leaders, *leaders])
        for other in world.names:
            if other != victim:
                world.blocked |= set(
                    rng.choice(([(victim, other)], [(other, victim)], [(victim, other), (other, victim)]))
                )
    for name in world.names:
        if name not in world.members:
            if rng.random() < 0.7:
                world.restart(name)
        elif rng.random() < world.crashes:
            world.crash(name)
    for member in world.members.values():
        member.disk_speed = rng.choice((0.02, 0.3, 0.9))
    if rng.random() < 0.05:
        for name in list(world.members):
            world.crash(name)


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
