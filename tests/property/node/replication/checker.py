"""Tries every order of the agents' steps, the kernels' and the controller's, with a given number of faults.

    python -m tests.property.node.replication.checker FAULTS [--restore] [--order KIND...] [--no-recovery]

An agent decides on what it has seen, and acts any time later. A write of the record may arrive after its agent has
given up or died. The controller may ask for any move at any time; that counts as a fault, and so does a timeout.
A restore of the store brings back any standing of this or an earlier term, with or without a request of the peer
and a failed disk. It is not counted among the faults.
The one case that no protocol can tell from a power cut (`_has_no_trace`) is left out, unless `--untraceable` is given.
"""

from __future__ import annotations

import argparse
import functools
import gc
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from kybern.api.records.replication import Move, Policy, Replication, Standing
from node.volumes.replicated import protocol
from node.volumes.replicated.protocol import Action, Disk, Facts, Link
from tests.property.node.replication import kernel
from tests.property.node.replication.interning import interned
from tests.property.node.replication.kernel import Pair

_MAX_RECOVERY_STEPS = 60
# A restore goes back by up to this many terms: to one of the other node, or an earlier one of the same.
_PAST_TERMS = 2
# A UUID that neither copy has any more.
_GONE = -1
_OTHER = {"a": "b", "b": "a", "": ""}
FAULTS = ("power", "agent", "connection", "disk", "timeout", "move")


@interned
class Record(NamedTuple):
    """The fields that the protocol reads."""

    primary: str = "a"
    standing: Standing = Standing.STALE
    waiting: bool = False
    move: Move = Move.NONE
    blank: bool = True
    term: int = 0
    disputed: str = ""
    generations: tuple[int, ...] = ()
    failed: bool = False


@interned
class Agent(NamedTuple):
    # What it has decided to write, and to do.
    write: Record | None = None
    action: Action | None = None
    # A write that it no longer waits for.
    late: Record | None = None
    # In copy.json: the last term, the base with which it went on alone, and whether the revision is before a restore.
    term: int = 0
    base: int = 0
    unconfirmed: bool = False


@interned
class Numbering(NamedTuple):
    """How a state is made one of fewer: the new number of each UUID, and what is taken off each term."""

    uuids: tuple[tuple[int, int], ...]
    shift: int = 0
    restored: bool = False


# The record, the devices, the agents of a and b, and whether no restore is to come. A plain tuple is fastest.
State = tuple[Record, Pair, Agent, Agent, bool]
Events = Iterator[tuple[str, State]]

_mirror_pair = functools.cache(Pair.mirrored)
_acknowledge = functools.cache(kernel.acknowledge)
_power_cut = functools.cache(kernel.power_cut)
_disk_failure = functools.cache(kernel.disk_failure)


def _mirrored(state: State) -> State:
    record, pair, a, b, restored = state
    return _mirror(record), _mirror_pair(pair), _mirror_agent(b), _mirror_agent(a), restored


@functools.cache
def _mirror(record):
    return record and record._replace(primary=_OTHER[record.primary], disputed=_OTHER[record.disputed])


@functools.cache
def _mirror_agent(agent: Agent) -> Agent:
    return agent._replace(write=_mirror(agent.write), late=_mirror(agent.late))


def _canonical(state: State) -> State:
    """With a as the primary, and small numbers as UUIDs and terms."""
    record, pair, a, b, restored = state if state[0].primary == "a" else _mirrored(state)
    record, pair, numbering = _canonical_pair(record, pair, restored)
    return record, pair, _canonical_agent(a, numbering), _canonical_agent(b, numbering), restored


@functools.cache
def _canonical_pair(record: Record, pair: Pair, restored: bool) -> tuple[Record, Pair, Numbering]:
    if record.blank:
        # No pod gets a blank volume, so nothing has been acknowledged.
        pair = pair._replace(a=pair.a._replace(complete=True), b=pair.b._replace(complete=True))
    pair, uuids = _renumbered(pair)
    numbering = _numbering(uuids, record.term if restored else max(0, record.term - _PAST_TERMS), restored)
    return _canonical_record(record, numbering), pair, numbering


_numbering = functools.cache(Numbering)
_renumbered = functools.cache(kernel.renumbered)


@functools.cache
def _canonical_record(record, numbering: Numbering):
    uuids = record and tuple(dict(numbering.uuids).get(uuid, _GONE) for uuid in record.generations)
    return record and record._replace(generations=uuids, term=record.term - numbering.shift)


@functools.cache
def _canonical_agent(agent: Agent, numbering: Numbering) -> Agent:
    write, late = (_canonical_record(record, numbering) for record in (agent.write, agent.late))
    base = dict(numbering.uuids).get(agent.base, 0) if agent.unconfirmed or not numbering.restored else 0
    return agent._replace(write=write, late=late, term=max(-1, agent.term - numbering.shift), base=base)


class Checker:
    """A violation raises AssertionError, with the way to it.

    `order` limits the first faults to these kinds. If "restore" is one of them, the restore comes only there.
    """

    def __init__(
        self,
        *,
        min_copies: int = 1,
        fencing: bool = True,
        decide: Callable = protocol.decide,
        order: Sequence[str] = (),
        recovery: bool = True,
        untraceable: bool = False,
    ) -> None:
        self._policy, self._fencing, self._decide = Policy(min_copies=min_copies), fencing, decide
        self._order, self._recovery, self._untraceable = order, recovery, untraceable
        self._decision = functools.cache(self._decision_for)
        self._after_write = functools.cache(self._agent_after_write)
        self._by_itself = functools.cache(lambda pair: tuple(kernel.by_itself(pair, fencing=fencing)))
        self._perform = functools.cache(self._pair_after)
        self._recovers: set[State] = set()

    def run(self, faults: int, *, restore: bool = False) -> int:
        """Returns the number of states. Of two that are mirror images, one is visited."""
        level: list[State] = [_canonical((Record(), Pair(), Agent(), Agent(), not restore))]
        came_from: dict[State, tuple[State, str, str] | None] = {level[0]: None}
        for used in range(faults + 1):
            # The list grows while it is read.
            for state in level:
                self._check(state, came_from)
                level += self._expand(state, self._steps, came_from)
            strike = functools.partial(self._faults, self._order[used : used + 1] or FAULTS)
            level = [new for state in level if used < faults for new in self._expand(state, strike, came_from)]
        return len(came_from)

    def _expand(self, state: State, events: Callable[[State], Events], came_from: dict) -> Iterator[State]:
        for who, view in (("primary", state), ("peer", _mirrored(state))):
            for what, after in events(view):
                if after != view and (new := _canonical(after)) not in came_from:
                    came_from[new] = state, who, what
                    yield new

    def _check(self, state: State, came_from: dict) -> None:
        problem = _damage(state[1])
        if not problem and self._recovery and not self._recovers_from(state):
            problem = "the volume does not recover"
        if not problem:
            return
        way, at = [], state
        while (earlier := came_from[at]) is not None:
            at = earlier[0]
            way.append(f"{earlier[1]}: {earlier[2]}")
        raise AssertionError("\n".join([problem, *reversed(way), repr(state)]))

    # --- what can happen on side a

    def _full(self, record: Record) -> Replication:
        return replace(Replication("/", 1, "", self._policy, "", _OTHER[record.primary]), **record._asdict())

    def _decision_for(self, record: Record, side: kernel.Side, agent: Agent, late: bool, leaving: str = "") -> Agent:
        """As `Replica._plan` does. It waits for its disk first, so the kernel has written its metadata by then."""
        if record.disputed or side.is_writing or agent.write or agent.action:
            return agent
        if agent.term > record.term:
            return agent._replace(write=record._replace(term=agent.term, disputed="a"))
        full = replace(self._full(record), leaving=leaving)
        unconfirmed = agent.unconfirmed and not protocol.confirms(full, "a", side.copy, agent.term, agent.base)
        is_alone = record.primary == "a" and record.standing is Standing.STALE and not unconfirmed
        base = side.copy.base if is_alone and side.copy and side.copy.base else agent.base
        agent = agent._replace(term=record.term, base=base, unconfirmed=unconfirmed)
        facts = Facts(in_use=late, needed=not late, overdue=late, unconfirmed=unconfirmed)
        if (step := self._decide(full, "a", side.copy, facts)) is None:
            return agent
        write = step.record and Record(*(getattr(step.record, name) for name in Record._fields))
        return agent._replace(write=write, action=step.action)

    def _agent_after_write(self, agent: Agent) -> Agent:
        """It learns the new record from the answer."""
        assert agent.write is not None
        unconfirmed = agent.unconfirmed and not protocol.confirms(self._full(agent.write), "a", None, agent.term, 0)
        return agent._replace(write=None, late=None, unconfirmed=unconfirmed)

    def _pair_after(self, pair: Pair, action: Action) -> Pair:
        pair = pair._replace(a=pair.a.written())
        return kernel.perform(pair, action, fencing=self._fencing) or pair

    def _steps(self, state: State) -> Events:
        record, pair, a, b, restored = state
        yield "acknowledges a write", (record, _acknowledge(pair), a, b, restored)
        for after in self._by_itself(pair):
            yield "its kernel goes on", (record, after, a, b, restored)
        if a.late is not None:
            yield "a late write arrives", _stored(state, a.late)
        yield _describe(a), self._goes_on(state)
        if record.primary == "a" and record.move:
            yield "the controller withdraws its move", _stored(state, record._replace(move=Move.NONE))
        if not restored and "restore" not in self._order:
            yield from self._traceable(_restores(state))

    def _goes_on(self, state: State) -> State:
        """After the agent has written, acted or decided."""
        record, pair, a, b, restored = state
        if a.write is not None:
            return a.write, pair, self._after_write(a), _outdone(b), restored
        if a.action is not None:
            return record, self._perform(pair, a.action), a._replace(action=None), b, restored
        return record, pair, self._decision(record, pair.a, a, False), b, restored

    def _faults(self, kinds: Sequence[str], state: State) -> Events:
        return self._traceable((what, after) for kind, what, after in self._all_faults(state) if kind in kinds)

    def _traceable(self, events: Events) -> Events:
        """Only a fault or a restore may wipe out the traces of a failure. A step that did so would be found."""
        return (event for event in events if self._untraceable or not _has_no_trace(*event[1][:2]))

    def _all_faults(self, state: State) -> Iterator[tuple[str, str, State]]:
        record, pair, a, b, restored = state
        given_up = a._replace(write=None, action=None, late=a.write or a.late)
        yield "power", "loses power", (record, _power_cut(pair), given_up, b, restored)
        yield "agent", "its agent dies, or gets no answer", (record, pair, given_up, b, restored)
        if pair.a.paused:
            lifted = self._perform(pair, Action.RESYNC)
            yield "agent", "its agent is stopped, and lifts the pause", (record, lifted, given_up, b, restored)
        if pair.wire:
            yield "connection", "the connection breaks", (record, pair._replace(wire=False), a, b, restored)
        if pair.a.disk is not Disk.NONE:
            yield "disk", "its disk fails", (record, _disk_failure(pair), a, b, restored)
        yield "timeout", "times out", (record, pair, self._decision(record, pair.a, a, True), b, restored)
        if not restored and "restore" in self._order:
            yield from (("restore", what, after) for what, after in _restores(state))
        if record.primary != "a" or record.disputed:
            return
        # The request changes single decisions and may be withdrawn at any time, so the model's record lacks it.
        if (asked := self._decision(record, pair.a, a, False, "b")).action is Action.DISCONNECT:
            yield "move", "lets a peer go that is to be replaced", (record, pair, asked, b, restored)
        if record.standing is Standing.CURRENT and not record.waiting:
            for move in (Move.HANDOVER, Move.TAKEOVER):
                yield "move", f"the controller asks for a {move}", _stored(state, record._replace(move=move))
        elif record.blank:
            anew = Record(primary="b", term=record.term + 1)
            yield "move", "the controller has an empty volume start over", _stored(state, anew)

    # --- once the faults have ended

    def _recovers_from(self, state: State) -> bool:
        """Whether taking turns leads to two current copies and a mounted file system, or to a person's choice."""
        way: list[State] = []
        for _ in range(_MAX_RECOVERY_STEPS):
            if state in self._recovers or _is_sound(*state[:2]) or state[0].disputed:
                self._recovers.update(way)
                return True
            way.append(state)
            state = _canonical(self._turn(_mirrored(self._turn(state))))
        return False

    def _turn(self, state: State) -> State:
        record, pair, a, b, restored = state
        state = record, next(iter(self._by_itself(pair)), pair), a, b, restored
        # The controller moves a primary whose disk has failed, and nothing else.
        if record.failed and record.standing is Standing.CURRENT and not record.waiting:
            state = state if record.move is Move.TAKEOVER else _stored(state, record._replace(move=Move.TAKEOVER))
        state = self._goes_on(state)
        while state[2].write or state[2].action:
            state = self._goes_on(state)
        return state


@functools.cache
def _describe(agent: Agent) -> str:
    if (record := agent.write) is not None:
        return f"writes {_summary(record)}"
    return agent.action.name if agent.action else "decides"


def _summary(record: Record) -> str:
    return f"{record.standing}{', waiting' * record.waiting}{', failed' * record.failed}"


@functools.cache
def _damage(pair: Pair) -> str:
    if kernel.serves_stale_data(pair) or kernel.serves_stale_data(pair.mirrored()):
        return "stale data is served"
    return "" if pair.a.complete or pair.b.complete else "an acknowledged write is lost"


def _restores(state: State) -> Events:
    """A restore takes longer than a kernel needs to notice a broken connection, and than a request lives."""
    record, pair, a, b, _ = state
    if record.blank or record.primary != "a" or (not pair.wire and Link.CONNECTED in (pair.a.link, pair.b.link)):
        return
    if record.failed and a.action is Action.STOP:
        # This is the same as a restore just after the stop, where `_has_no_trace` can judge it.
        return
    a, b = (_outdone(agent)._replace(unconfirmed=True) for agent in (a, b))
    for what, old in _old_records(record.term, a.term, b.term):
        # After a takeover, the record stays Stale until the deposed primary has stopped its device.
        if not (pair.b.primary and old.term == record.term and (old.waiting or old.standing is not Standing.STALE)):
            yield what, (old, pair, a, b, True)


@functools.cache
def _old_records(now: int, *seen: int) -> list[tuple[str, Record]]:
    """Only a primary that has `seen` its term writes another standing than the one with which a handover ends."""
    records = [
        Record("ab"[role], standing, blank=False, term=term)
        for term, role in ((term, (now - term) % 2) for term in range(now + 1))
        for standing in reversed(Standing)
        if standing is Standing.CURRENT or seen[role] >= term
    ]
    # The peer's generation of that time has been replaced since.
    records += [record._replace(waiting=True, generations=(_GONE, 0)) for record in records]
    # A disk that failed at that time has been working again since.
    records += [record._replace(failed=True) for record in records if record.standing is not Standing.STALE]
    return [(f"the store is restored to term {r.term}, {_summary(r)}", r) for r in records]


@functools.cache
def _has_no_trace(record: Record, pair: Pair) -> bool:
    """Whether a primary's copy lacks a write because its disk has failed, and no disk, kernel or record says so.

    All that is stored is then the same as after a plain power cut of both machines, which must need no command.
    """
    # With generations that the peer no longer has, `failed` is a restored note of an earlier failure.
    is_recorded = record.disputed or (record.failed and record.generations[:1] != (_GONE,))
    for lacking, other in ((pair.a, pair.b), (pair.b, pair.a)):
        # The other kernel knows by the generation that it is still writing.
        knows = (lacking.primary and lacking.disk is Disk.NONE) or (other.disk is Disk.UP_TO_DATE and other.base)
        is_equal = lacking.interrupted().generation == other.interrupted().generation and not other.interrupted().base
        if lacking.crashed and not lacking.complete and is_equal and not (knows or is_recorded):
            return True
    return False


def _stored(state: State, record: Record) -> State:
    """Every other write that is on its way now conflicts."""
    _, pair, a, b, restored = state
    return record, pair, _outdone(a), _outdone(b), restored


@functools.cache
def _outdone(agent: Agent) -> Agent:
    return agent._replace(write=None, late=None, action=None if agent.write else agent.action)


@functools.cache
def _is_sound(record: Record, pair: Pair) -> bool:
    a, b, wire = pair
    current = record.standing is Standing.CURRENT and not record.waiting and a.disk is b.disk is Disk.UP_TO_DATE
    return current and wire and a.mounted and not a.frozen and a.link is Link.CONNECTED


def main() -> None:
    parser = argparse.ArgumentParser(description="Search the protocol of replicated volumes for a lost write.")
    parser.add_argument("faults", type=int)
    parser.add_argument("--restore", action="store_true", help="also restore the store once")
    parser.add_argument("--order", nargs="+", choices=(*FAULTS, "restore"), default=(), help="the first faults")
    parser.add_argument("--min-copies", nargs="+", type=int, choices=(1, 2), default=(1, 2))
    parser.add_argument("--no-recovery", action="store_true", help="do not check that the volume recovers")
    parser.add_argument("--untraceable", action="store_true", help="include the window that remains")
    options = parser.parse_args()
    # The millions of states have no cycles, and looking for some takes longer than the search.
    gc.disable()
    for copies in options.min_copies:
        began = time.process_time()
        checker = Checker(
            min_copies=copies, order=options.order, recovery=not options.no_recovery, untraceable=options.untraceable
        )
        states = checker.run(options.faults, restore=options.restore)
        print(f"minCopies {copies}: {states:,} states in {time.process_time() - began:.0f} s of CPU, no violation")


if __name__ == "__main__":
    main()
