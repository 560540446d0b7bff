"""A single-member Raft without disk or network, for testing higher layers."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace

from typing_extensions import override

from kybern.clock import Clock, SystemClock
from store.raft.interface import (
    Applied,
    Member,
    MembershipError,
    MembershipReason,
    NoLeaderError,
    Raft,
    RaftStatus,
    RaftUnavailableError,
    StateMachine,
)


class LocalRaft(Raft):
    """Leads from the start and commits at once. `set_leader(False)` makes it a group without a quorum.

    Members that are added are listed and never run, so none of them is promoted.
    """

    def __init__(self, member: Member, clock: Clock | None = None) -> None:
        self._member = member
        self._clock = clock or SystemClock()
        self._machine: StateMachine | None = None
        self._queue: list[tuple[bytes, asyncio.Future[object]]] = []
        self._handlers: list[Callable[[bool], None]] = []
        self._answer: Callable[[bytes], bytes] = lambda _: b""
        self._leading = False
        self._term = 0
        self._index = 0
        self._now_ms = 0
        self._reads = 0
        self._members = {member.id: member}

    @override
    async def start(self, machine: StateMachine) -> None:
        """Start; there is no log to replay."""
        self._machine = machine
        self.set_leader(True)

    @override
    async def stop(self) -> None:
        """Stop, and fail pending proposals."""
        self.set_leader(False)
        for _, future in self._queue:
            if not future.done():
                future.set_exception(RaftUnavailableError("this member is stopping"))
        self._queue.clear()

    def set_leader(self, leading: bool) -> None:
        """Gain or lose leadership, as if a quorum had come or gone."""
        if leading == self._leading:
            return
        self._leading = leading
        self._term += leading
        for handler in self._handlers:
            handler(leading)

    @override
    async def propose(self, command: bytes) -> object:
        if not self._leading:
            raise NoLeaderError("there is no leader")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[object] = loop.create_future()
        if not self._queue:
            loop.call_soon(self._apply)
        self._queue.append((command, future))
        return await future

    @override
    async def read_barrier(self) -> None:
        self._reads += 1
        await asyncio.sleep(0)
        if not self._leading:
            raise NoLeaderError("there is no leader")

    @override
    async def discard_log(self, no_op: bytes) -> None:
        await self.propose(no_op)

    @override
    async def ask_leader(self, question: bytes) -> bytes:
        return self._answer(question) if self._leading else b""

    @override
    def on_question(self, handler: Callable[[bytes], bytes]) -> None:
        self._answer = handler

    @property
    @override
    def applied_term(self) -> int:
        return self._term

    @property
    @override
    def is_leader(self) -> bool:
        return self._leading

    @property
    @override
    def member_id(self) -> int:
        return self._member.id

    @property
    @override
    def term(self) -> int:
        return self._term

    @override
    def status(self) -> RaftStatus:
        return RaftStatus(
            member=self._member,
            leader=self._member if self._leading else None,
            term=self._term,
            commit_index=self._index,
            applied_index=self._index,
            log_bytes=0,
            members=tuple(self._members.values()),
        )

    @override
    async def add_member(self, name: str, peer_address: str, client_address: str, *, learner: bool) -> Member:
        """Add a member, which stays a learner."""
        await self.read_barrier()
        if name and any(member.name == name for member in self._members.values()):
            raise MembershipError(MembershipReason.ID_EXISTS)
        self._check_address(peer_address)
        added = Member(max(self._members) + 1, name, peer_address, client_address, learner=True)
        self._members[added.id] = added
        return added

    @override
    async def promote_member(self, member_id: int) -> Member:
        """Reject the promotion: learners never catch up here."""
        member = await self._known(member_id)
        raise MembershipError(MembershipReason.LEARNER_NOT_READY if member.learner else MembershipReason.NOT_LEARNER)

    @override
    async def remove_member(self, member_id: int) -> None:
        member = await self._known(member_id)
        if member is self._member:
            raise MembershipError(MembershipReason.NOT_ENOUGH_STARTED)
        del self._members[member_id]

    @override
    async def update_member(self, member_id: int, peer_address: str) -> Member:
        member = await self._known(member_id)
        if member.peer_address != peer_address:
            self._check_address(peer_address)
        self._members[member_id] = replace(member, peer_address=peer_address)
        if member is self._member:
            self._member = self._members[member_id]
        return self._members[member_id]

    @override
    async def transfer_leadership(self, member_id: int) -> None:
        """Transfer leadership; only this member can lead."""
        if not self._leading:
            raise MembershipError(MembershipReason.NOT_LEADER)
        if member_id != self._member.id:
            raise MembershipError(MembershipReason.BAD_TRANSFEREE)

    @override
    def on_leadership(self, handler: Callable[[bool], None]) -> None:
        self._handlers.append(handler)

    @override
    def metrics(self) -> Mapping[str, float]:
        return {"proposals": float(self._index), "reads": float(self._reads)}

    async def _known(self, member_id: int) -> Member:
        await self.read_barrier()
        member = self._members.get(member_id)
        if member is None:
            raise MembershipError(MembershipReason.NOT_FOUND)
        return member

    def _check_address(self, peer_address: str) -> None:
        if any(member.peer_address == peer_address for member in self._members.values()):
            raise MembershipError(MembershipReason.ADDRESS_EXISTS)

    def _apply(self) -> None:
        """Apply what was proposed since the last turn of the loop, as group commit does."""
        batch, self._queue = self._queue, []
        if self._machine is None or not batch:
            return
        self._now_ms = max(self._now_ms, int(self._clock.now().timestamp() * 1000))
        for command, future in batch:
            self._index += 1
            outcome = self._machine.apply(command, Applied(self._index, self._term, self._now_ms))
            if not future.done():
                future.set_result(outcome)
        self._machine.caught_up()
