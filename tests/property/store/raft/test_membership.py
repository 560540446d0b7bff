"""Raft's promises while members come and go, under the same faults as without, on many seeds."""

from __future__ import annotations

import asyncio
import collections
import itertools
import os
import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import cast

import pytest
from pysyncobj import syncobj as stock

from store.raft import messages
from store.raft.configuration import Add, Change, Configuration, Promote, Remove, decode
from store.raft.consensus import replication
from store.raft.interface import Member
from store.raft.membership.changes import MembershipChanges, PeerInfo, PendingChange
from store.raft.messages import Message
from store.raft.storage.entries import CONFIGURATION
from tests.property.store.raft.test_world import disturb
from tests.property.store.raft.world import Answer, SimulatedMember, World
from tests.seeds import tiered
from tests.unit.store.raft.rig import group

_SEEDS = int(os.environ.get("KYBERN_SEEDS", "5"))
_ROUNDS = 80
_STEPS = 25
_MAX_MEMBERS = 5
# How many configurations each world commits at least.
_CHANGES = 3
# And how many writes are acknowledged in each, and how many reads answered.
_ENOUGH = 20


@dataclass
class ChangingWorld(World):
    """Members are called like their addresses, and no name is given twice."""

    configurations: dict[int, Configuration] = field(default_factory=dict)
    wishes: list[tuple[Change, Answer]] = field(default_factory=list)
    gone: set[str] = field(default_factory=set)
    founders: tuple[str, ...] = ()

    def make(self, name: str) -> SimulatedMember:
        member = ChangingMember(self, name)
        for other in self.names:
            if other != name:
                member.meet(other)
                if other in self.members:
                    cast(ChangingMember, self.members[other]).meet(name)
        return member

    def initial(self, name: str) -> Configuration:
        return group(*self.founders) if name in self.founders else Configuration()

    def commit(self, index: int, term: int, entry: bytes) -> None:
        super().commit(index, term, entry)
        if entry[0] == CONFIGURATION:
            self.configurations[index] = decode(entry)

    def wish(self, member: ChangingMember, change: Change) -> None:
        answer = Answer(self)
        self.wishes.append((change, answer))
        future = cast("asyncio.Future[Member]", answer)
        member.changes.add(PendingChange(change, self.now + 5.0, future))

    @property
    def newest(self) -> Configuration:
        """What was committed last."""
        return self.configurations[max(self.configurations)] if self.configurations else group(*self.founders)


class ChangingMember(SimulatedMember):
    """A member that takes part in changes, and hears only those whom its configurations know."""

    def __init__(self, world: ChangingWorld, name: str) -> None:
        self.changing = world
        super().__init__(world, name)
        self.changes = MembershipChanges(name, "world", self.send, timeout=1.0, next_id=world.rng.getrandbits(48))

    def meet(self, other: str) -> None:
        """A connection: what the other says of itself is known."""
        self.changes.heard(other, PeerInfo(0, other, other))
        self.raft.connected(other)

    def receive(self, source: str, message: Message) -> None:
        configurations = self.raft.configurations.as_of(self.raft.commit_index), self.raft.configurations.current
        peers = {
            name for each in configurations for member in each.members for name in (member.name, member.peer_address)
        }
        raft = self.raft
        behind = raft.leader is None or (not raft.leads and raft.applied_index < raft.leader_commit)
        if source not in peers and not behind:
            return
        match message:
            case messages.ChangeRequest():
                wish = PendingChange(message.change, self.world.now + 5.0, None, source, message.id)
                self.changes.add(wish)
            case messages.ChangeReply():
                self.changes.answered(source, message)
            case messages.Removed():
                self.changing.gone.add(self.name)
                self.world.members.pop(self.name)
                self.journal.close()
            case _:
                super().receive(source, message)

    def turn(self) -> None:
        super().turn()
        self.changes.advance(self.raft, self.world.now)
        self.changes.expire(self.raft, self.world.now)

    def apply(self, index: int, term: int, entry: bytes) -> int:
        before = self.raft.configurations.as_of(index - 1)
        work = super().apply(index, term, entry)
        if entry[0] == CONFIGURATION:
            staying = {member.id for member in decode(entry).members}
            for member in before.members:
                if member.id not in staying and member.name not in ("", self.name):
                    self.send(member.name, messages.Removed(member.id))
        return work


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


def play(world: ChangingWorld, seed: int, rounds: int) -> None:
    """Begin, and let things happen: for some rounds, and for more until there were some changes and enough was done.

    A group of two, of which one or the other is away most of the time, does little for long.
    """
    world.crashes = (0.1, 0.02)[seed % 2]
    world.snapshot_every = 15 * (seed // 2 % 2)
    random.seed(seed)
    world.start()
    numbers = itertools.count()
    for number in range(3 * rounds):
        done = min(len(world.acknowledged), world.reads_answered)
        if number >= rounds and len(world.configurations) >= _CHANGES and done > _ENOUGH:
            break
        disturb(world)
        for _ in range(_STEPS):
            if world.members:
                name = world.rng.choice(list(world.members))
                world.members[name].propose(b"%d" % next(numbers))
                world.members[world.rng.choice(list(world.members))].read()
            world.step()
        _change(world)


def _change(world: ChangingWorld) -> None:
    """Ask a member for something, sensible or not."""
    if not world.members or world.rng.random() < 0.3:
        return
    rng = world.rng
    configuration = world.newest
    # Most often one that belongs to the group: of those whose addition came to nothing, there are more and more.
    within = [member for name, member in world.members.items() if configuration.named(name) is not None]
    target = cast(ChangingMember, rng.choice(within if within and rng.random() < 0.8 else [*world.members.values()]))
    kind = rng.random()
    if kind < 0.5 and len(configuration.members) < _MAX_MEMBERS:
        name = f"m{len(world.names)}"
        world.names = (*world.names, name)
        world.members[name] = world.make(name)
        world.wish(target, Add(rng.choice((name, "")), name, name, rng.random() < 0.3))
    elif kind < 0.6:
        for member in configuration.members:
            if member.learner:
                world.wish(target, Promote(member.id))
    elif kind < 0.9 and len(configuration.members) > 2:
        world.wish(target, Remove(rng.choice(configuration.members).id))
    elif target.raft.leads:
        # Nothing ends it here but an election: another member takes over, or the world's next change does.
        target.raft.transfer()
        for _ in range(20):
            world.step()
        target.raft.end_transfer()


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
    assert len(world.acknowledged) > _ENOUGH
    assert world.reads_answered > _ENOUGH
    # One vote at a time, and everybody goes by the same.
    history = [group(*world.founders), *(world.configurations[index] for index in sorted(world.configurations))]
    assert all(len(before.voters ^ after.voters) <= 1 for before, after in itertools.pairwise(history))
    assert all(member.raft.configurations.current == world.newest for member in staying)
    assert len(history) > _CHANGES
    for change, answer in world.wishes:
        if isinstance(answer.result, Member):
            was_member = [answer.result.id in {member.id for member in each.members} for each in history]
            # What was granted was committed; who was removed never came back.
            assert any(was_member)
            assert not isinstance(change, Remove) or not was_member[-1]
