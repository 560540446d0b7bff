"""A world whose members come and go amid its faults."""

from __future__ import annotations

import asyncio
import itertools
import random
from dataclasses import dataclass, field
from typing import cast

from store.raft import messages
from store.raft.configuration import Add, Change, Configuration, Promote, Remove, decode
from store.raft.interface import Member
from store.raft.membership.changes import MembershipChanges, PeerInfo, PendingChange
from store.raft.messages import Message
from store.raft.storage.entries import CONFIGURATION
from tests.property.store.raft.disturbances import disturb
from tests.property.store.raft.world import Answer, SimulatedMember, World
from tests.unit.store.raft.rig import group

_STEPS = 25
_MAX_MEMBERS = 5
# How many configurations each world commits at least.
CHANGES = 3
# And how many writes are acknowledged in each, and how many reads answered.
ENOUGH = 20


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
        if number >= rounds and len(world.configurations) >= CHANGES and done > ENOUGH:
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
