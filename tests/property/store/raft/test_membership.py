"""Raft's promises while members come and go, under the same faults as without, on many seeds."""

from __future__ import annotations

import collections
import itertools
import os
import random
from pathlib import Path

import pytest
from pysyncobj import syncobj as stock

from store.raft.configuration import Remove
from store.raft.consensus import replication
from store.raft.interface import Member
from tests.property.store.raft.changing_world import CHANGES, ENOUGH, ChangingWorld, play
from tests.seeds import tiered
from tests.unit.store.raft.rig import group

_SEEDS = int(os.environ.get("KYBERN_SEEDS", "5"))
_ROUNDS = 80


@pytest.mark.parametrize("seed", tiered(range(_SEEDS)))
def test_raft_invariants_hold_during_membership_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, seed: int
) -> None:
    world = ChangingWorld(tmp_path, random.Random(seed), ("a", "b", "c"), founders=("a", "b", "c"))
    monkeypatch.setattr(stock, "monotonicTime", lambda: world.now)
    monkeypatch.setattr(replication, "_APPEND_BYTES", 60)
    play(world, seed, _ROUNDS)
    _settle(world)
    _check(world)
    assert "lost entries" not in caplog.text
    for member in world.members.values():
        member.journal.close()


def _settle(world: ChangingWorld) -> None:
    """End all faults, and wait until everybody who belongs to the group knows and has the same."""
    world.loss = 0.0
    world.blocked.clear()
    for name in world.names:
        if name not in world.members and name not in world.gone:
            world.restart(name)
    for member in world.members.values():
        member.disk_speed = 0.9
    for _ in range(4000):
        world.step()
        for name in world.names:
            if name not in world.members and name not in world.gone:
                # It was to crash in the middle of something.
                world.restart(name)
        # A removed member that was not told lives on; it is not asked. One that was told, and was then added again by a
        # wish that came late, is not there.
        staying = [world.members[m.name] for m in world.newest.members if m.name and m.name not in world.gone]
        ends = {member.raft.applied_index for member in staying}
        waiting = any(member.pending or member.pending_reads for member in staying)
        changing = any(member.raft.configurations.current != world.newest for member in staying)
        if len(ends) == 1 and any(member.raft.may_read for member in staying) and not waiting and not changing:
            break
    assert len({member.raft.applied_index for member in staying}) == 1
    assert any(member.raft.may_read for member in staying)


def _check(world: ChangingWorld) -> None:
    staying = [world.members[m.name] for m in world.newest.members if m.name and m.name not in world.gone]
    first = staying[0].applied
    assert all(member.applied == first for member in staying)
    assert world.acknowledged <= set(first)
    assert max(collections.Counter(first).values()) == 1
    assert len(world.acknowledged) > ENOUGH
    assert world.reads_answered > ENOUGH
    # One vote at a time, and everybody goes by the same.
    history = [group(*world.founders), *(world.configurations[index] for index in sorted(world.configurations))]
    assert all(len(before.voters ^ after.voters) <= 1 for before, after in itertools.pairwise(history))
    assert all(member.raft.configurations.current == world.newest for member in staying)
    assert len(history) > CHANGES
    for change, answer in world.wishes:
        if isinstance(answer.result, Member):
            was_member = [answer.result.id in {member.id for member in each.members} for each in history]
            # What was granted was committed; who was removed never came back.
            assert any(was_member)
            assert not isinstance(change, Remove) or not was_member[-1]
