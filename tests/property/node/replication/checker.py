"""Tries every order of the agents' steps, the kernels' and the controller's, with a given number of faults.

    python -m tests.property.node.replication.checker FAULTS [--restore] [--order KIND...] [--no-recovery]

An agent decides on what it has seen, and acts any time later. A write of the record may arrive after its agent has
given up or died. The controller may ask for any move at any time; that counts as a fault, and so does a timeout.
A restore of the store brings back any record of this or an earlier term. It is not counted among the faults.
"""

from __future__ import annotations

import argparse
import functools
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from kybern.api.records.replication import Move, Policy, Replication, Standing
from node.volumes.replicated import protocol
from node.volumes.replicated.protocol import Action, Disk, Facts, Link
from tests.property.node.replication import kernel
from tests.property.node.replication.kernel import Pair

_MAX_RECOVERY_STEPS = 60
_OTHER = {"a": "b", "b": "a", "": ""}
FAULTS = ("power", "agent", "connection", "disk", "timeout", "move")


class Record(NamedTuple):
    """The fields that the protocol reads."""

    primary: str = "a"
    standing: Standing = Standing.STALE
    waiting: bool = False
    move: Move = Move.NONE
    blank: bool = True
    term: int = 0
    disputed: str = ""


class Agent(NamedTuple):
    # What it has decided to write, and to do.
    write: Record | None = None
    action: Action | None = None
    # A write that it no longer waits for.
    late: Record | None = None
    # In copy.json.
    term: int = 0


class State(NamedTuple):
    record: Record = Record()
    pair: Pair = Pair()
    a: Agent = Agent()
    b: Agent = Agent()
    restored: bool = False

    def mirrored(self) -> State:
        return State(_mirror(self.record), self.pair.mirrored(), *map(_mirror_agent, (self.b, self.a)), self.restored)


@functools.cache
def _mirror(record):
    return record and record._replace(primary=_OTHER[record.primary], disputed=_OTHER[record.disputed])


@functools.cache
def _mirror_agent(agent: Agent) -> Agent:
    return agent._replace(write=_mirror(agent.write), late=_mirror(agent.late))


_renumbered = functools.cache(kernel.renumbered)


class Checker:
    """A violation raises AssertionError, with the way to it. `order` limits the first faults to these kinds."""

    def __init__(
        self,
        *,
        min_copies: int = 1,
        fencing: bool = True,
        decide: Callable = protocol.decide,
        order: Sequence[str] = (),
        recovery: bool = True,
    ) -> None:
        self._policy, self._fencing, self._decide = Policy(min_copies=min_copies), fencing, decide
        self._order, self._recovery = order, recovery
        self._decision = functools.cache(self._decision_for)
        self._recovers: set[State] = set()

    def run(self, faults: int, *, restore: bool = False) -> int:
        """Returns the number of states. Of two that are mirror images, one is visited."""
        came_from: dict[State, tuple[State, str, str] | None] = {State(): None}
        level = [State()]
        for used in range(faults + 1):
            queue, seen = deque(level), list(level)
            while queue:
                state = queue.popleft()
                self._check(state, came_from)
                for events in (self._steps, _restores) if restore else (self._steps,):
                    for new in self._expand(state, events, came_from):
                        queue.append(new)
                        seen.append(new)
            strike = functools.partial(self._faults, self._order[used : used + 1] or FAULTS)
            level = [new for state in seen if used < faults for new in self._expand(state, strike, came_from)]
        return len(came_from)

    def _expand(self, state: State, events: Callable, came_from: dict) -> Iterator[State]:
        for who, view in (("primary", state), ("peer", state.mirrored())):
            for what, after in events(view):
                new = after if after.record.primary == "a" else after.mirrored()
                new = new._replace(pair=_renumbered(new.pair))
                if new not in came_from:
                    came_from[new] = state, who, what
                    yield new

    def _check(self, state: State, came_from: dict) -> None:
        pair = state.pair
        if kernel.serves_stale_data(pair) or kernel.serves_stale_data(pair.mirrored()):
            problem = "stale data is served"
        elif not (pair.a.complete or pair.b.complete):
            problem = "an acknowledged write is lost"
        elif self._recovery and not self._recovers_from(state):
            problem = "the volume does not recover"
        else:
            return
        way, at = [], state
        while (earlier := came_from[at]) is not None:
            at = earlier[0]
            way.append(f"{earlier[1]}: {earlier[2]}")
        raise AssertionError("\n".join([problem, *reversed(way), repr(state)]))

    # --- what can happen on side a

    def _decision_for(self, record: Record, side: kernel.Side, agent: Agent, facts: Facts) -> Agent:
        """As `Replica._plan` does."""
        if record.disputed:
            return agent
        if agent.term > record.term:
            return agent._replace(write=record._replace(term=agent.term, disputed="a"))
        agent = agent._replace(term=record.term)
        full = replace(Replication("/", 1, "", self._policy, "", _OTHER[record.primary]), **record._asdict())
        if (step := self._decide(full, "a", side.copy, facts)) is None:
            return agent
        write = step.record and Record(*(getattr(step.record, name) for name in Record._fields))
        return agent._replace(write=write, action=step.action)

    def _steps(self, state: State) -> Iterator[tuple[str, State]]:
        record, pair, agent = state[:3]
        if (written := kernel.acknowledge(pair)) != pair:
            yield "acknowledges a write", state._replace(pair=written)
        for after in kernel.by_itself(pair, fencing=self._fencing):
            yield "its kernel goes on", state._replace(pair=after)
        if agent.late is not None:
            yield "a late write arrives", _stored(state, agent.late)
        if agent.write is not None:
            yield f"writes {agent.write.standing}{', waiting' * agent.write.waiting}", self._carry_out(state)
        elif agent.action is not None:
            yield agent.action.name, self._carry_out(state)
        else:
            yield "decides", self._decides(state, Facts())
        if record.primary == "a" and record.move:
            yield "the controller withdraws its move", _stored(state, record._replace(move=Move.NONE))

    def _decides(self, state: State, facts: Facts) -> State:
        """An agent waits for its disk before it decides, so the kernel has written its metadata by then."""
        if state.pair.a.unwritten:
            return state
        return state._replace(a=self._decision(state.record, state.pair.a, state.a, facts))

    def _carry_out(self, state: State) -> State:
        agent = state.a
        if agent.write is not None:
            return _stored(state, agent.write)._replace(a=agent._replace(write=None, late=None))
        assert agent.action is not None
        pair = state.pair._replace(a=state.pair.a.written())
        pair = kernel.perform(pair, agent.action, fencing=self._fencing) or pair
        return state._replace(pair=pair, a=agent._replace(action=None))

    def _faults(self, kinds: Sequence[str], state: State) -> Iterator[tuple[str, State]]:
        return ((what, after) for kind, what, after in self._all_faults(state) if kind in kinds)

    def _all_faults(self, state: State) -> Iterator[tuple[str, str, State]]:
        record, pair, agent = state[:3]
        given_up = agent._replace(write=None, action=None, late=agent.write or agent.late)
        yield "power", "loses power", state._replace(pair=kernel.power_cut(pair), a=given_up)
        yield "agent", "its agent dies, or gets no answer", state._replace(a=given_up)
        if pair.wire:
            yield "connection", "the connection breaks", state._replace(pair=pair._replace(wire=False))
        if pair.a.disk is not Disk.NONE:
            yield "disk", "its disk fails", state._replace(pair=kernel.disk_failure(pair))
        if agent.write is None and agent.action is None:
            yield "timeout", "times out", self._decides(state, Facts(in_use=True, needed=False, overdue=True))
        if record.primary != "a" or record.disputed:
            return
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
            if state in self._recovers or _is_sound(state) or state.record.disputed:
                self._recovers.update(way)
                return True
            way.append(state)
            for _side in "ab":
                state = self._turn(state).mirrored()
            state = state._replace(pair=_renumbered(state.pair))
        return False

    def _turn(self, state: State) -> State:
        state = state._replace(pair=next(kernel.by_itself(state.pair, fencing=self._fencing), state.pair))
        # The controller moves a primary whose disk has failed, and nothing else.
        record, failed = state.record, state.pair.a.up and state.pair.a.disk is Disk.NONE
        if record.primary == "a" and failed and record.standing is Standing.CURRENT and not record.waiting:
            state = state if record.move is Move.TAKEOVER else _stored(state, record._replace(move=Move.TAKEOVER))
        if not (state.a.write or state.a.action):
            state = self._decides(state, Facts())
        while state.a.write or state.a.action:
            state = self._carry_out(state)
        return state


def _restores(state: State) -> Iterator[tuple[str, State]]:
    """A restore takes longer than a kernel needs to notice a broken connection, and than a request lives."""
    record, (a, b, wire) = state.record, state.pair
    if state.restored or record.blank or record.primary != "a" or (not wire and Link.CONNECTED in (a.link, b.link)):
        return
    for term in range(record.term + 1):
        primary = "ab"[(record.term - term) % 2]
        for standing in reversed(Standing):
            # Only a primary that has seen its term writes another standing.
            if standing is Standing.CURRENT or getattr(state, primary).term >= term:
                old = Record(primary, standing, blank=False, term=term)
                yield f"the store is restored to term {term}, {standing}", _stored(state, old)._replace(restored=True)


def _stored(state: State, record: Record) -> State:
    """Every other write that is on its way now conflicts."""
    return State(record, state.pair, _outdone(state.a), _outdone(state.b), state.restored)


@functools.cache
def _outdone(agent: Agent) -> Agent:
    return agent._replace(write=None, late=None, action=None if agent.write else agent.action)


def _is_sound(state: State) -> bool:
    record, (a, b, wire) = state.record, state.pair
    primary = a if record.primary == "a" else b
    current = record.standing is Standing.CURRENT and not record.waiting and a.disk is b.disk is Disk.UP_TO_DATE
    return current and wire and primary.mounted and not primary.frozen and primary.link is Link.CONNECTED


def main() -> None:
    parser = argparse.ArgumentParser(description="Search the protocol of replicated volumes for a lost write.")
    parser.add_argument("faults", type=int)
    parser.add_argument("--restore", action="store_true", help="also restore the store once")
    parser.add_argument("--order", nargs="+", choices=FAULTS, default=(), help="the kinds of the first faults")
    parser.add_argument("--min-copies", nargs="+", type=int, choices=(1, 2), default=(1, 2))
    parser.add_argument("--no-recovery", action="store_true", help="do not check that the volume recovers")
    options = parser.parse_args()
    for copies in options.min_copies:
        began = time.process_time()
        checker = Checker(min_copies=copies, order=options.order, recovery=not options.no_recovery)
        states = checker.run(options.faults, restore=options.restore)
        print(f"minCopies {copies}: {states:,} states in {time.process_time() - began:.0f} s of CPU, no violation")


if __name__ == "__main__":
    main()
