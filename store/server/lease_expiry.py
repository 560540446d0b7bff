"""Lease renewal and expiry. The leader's deadlines count.

An expiry is a command in the log like any other. A renewal only moves the deadline in the leader's memory, and a quorum
confirms that it still leads; a new leader restarts every TTL, so none is lost.

An expiry may be under way, also from an earlier leader. It names the number of renewals in the log, and one more voids
it. So a renewal goes through the log if it is the first of a term, or the first since the leader proposed an expiry.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import struct

from typing_extensions import override

from kybern.clock import Clock, until_tick
from kybern.pb.etcd.lease_pb2 import LeaseKeepAliveRequest
from kybern.pb.v1.store_pipe_pb2 import StoreCommand, StoreLeaseRevoke
from store.mvcc.outcomes import LeaseOutcome
from store.mvcc.state_machine import LeaseObserver
from store.raft.interface import RaftUnavailableError
from store.server.core import Core, RequestError

log = logging.getLogger(__name__)

# Seconds between checks, which is the shortest TTL. The leader also checks at each deadline. A late check means
# that the process was suspended.
_INTERVAL = 1.0
# A check of a busy process is late by up to this much. That adds up, so it must not postpone an expiry.
_JITTER = 0.25
# A timer may fire this much before its time.
_TIMER_SLACK = 0.002
# Leases expired per check, matching etcd's leaseRevokeRate.
_MAX_REVOKES_PER_CHECK = 1000
# A question to the leader: a lease, and whether to renew it. The answer: its remaining seconds.
_QUESTION = struct.Struct(">q?")
_ANSWER = struct.Struct(">q")


class LeaseClock(LeaseObserver):
    """Implements `LeaseObserver`; `run` expires leases while this member leads."""

    def __init__(self, core: Core, clock: Clock) -> None:
        self._core = core
        self._clock = clock
        self._deadlines: dict[int, float] = {}
        # The term of each lease's last grant or renewal in the log, unless its expiry was proposed since.
        self._logged_in: dict[int, int] = {}
        self._checked_at = clock.monotonic()
        # Whether this member leads and has restarted all TTLs.
        self._leads = False
        core.raft.on_leadership(self._leadership)
        core.raft.on_question(self._answer)

    @override
    def lease_renewed(self, lease: int, ttl: int) -> None:
        self._deadlines[lease] = self._clock.monotonic() + ttl
        self._logged_in[lease] = self._core.raft.applied_term

    @override
    def lease_ended(self, lease: int) -> None:
        self._deadlines.pop(lease, None)
        self._logged_in.pop(lease, None)

    async def renew(self, lease: int) -> int:
        """Renew a lease; returns its TTL, or 0 if it has ended.

        Raises:
            RaftUnavailableError: when no leader confirms it.
        """
        raft = self._core.raft
        term = raft.term
        if await raft.ask_leader(_QUESTION.pack(lease, True)):
            await raft.read_barrier()
            # In a later term, the barrier says nothing about the leader that has answered.
            if raft.term == term:
                renewed = self._core.machine.leases.get(lease)
                return renewed.ttl if renewed is not None else 0
        return (await self._core.propose(StoreCommand(lease_renew=LeaseKeepAliveRequest(ID=lease)), LeaseOutcome)).ttl

    async def time_to_live(self, lease: int) -> int:
        """`remaining` on the leader, or on this member if the leader does not say."""
        answer = await self._core.raft.ask_leader(_QUESTION.pack(lease, False))
        return int(_ANSWER.unpack(answer)[0]) if len(answer) == _ANSWER.size else self.remaining(lease)

    def remaining(self, lease: int) -> int:
        """A lease's remaining whole seconds, at least 0."""
        deadline = self._deadlines.get(lease)
        return 0 if deadline is None else max(0, int(deadline - self._clock.monotonic()))

    def overdue(self) -> list[int]:
        """The expired leases.

        Time in which this process was stopped, or could commit nothing because its disk hung, is not counted: no
        renewal could come.
        """
        now = self._clock.monotonic()
        has_trouble = bool(self._core.raft.status().trouble)
        stopped = now - self._checked_at - (0.0 if has_trouble else _INTERVAL)
        self._checked_at = now
        if has_trouble or stopped > _JITTER:
            self._deadlines = {lease: deadline + stopped for lease, deadline in self._deadlines.items()}
        return [lease for lease, deadline in self._deadlines.items() if deadline <= now]

    async def run(self) -> None:
        """Expire leases until cancelled."""
        if self._core.raft.is_leader:
            self._leadership(True)
        while True:
            now = self._clock.monotonic()
            # To the deadline itself: whoever waits for a lease to end is waiting to take over.
            ahead = [deadline - now + _TIMER_SLACK for deadline in self._deadlines.values() if deadline > now]
            await asyncio.sleep(min([until_tick(_INTERVAL), *ahead]) if self._leads else until_tick(_INTERVAL))
            overdue = self.overdue()
            if overdue and self._leads:
                # Renewals are counted now: one that is applied before the proposal is made saves the lease.
                ends = [
                    StoreLeaseRevoke(id=lease.id, renewals=lease.renewals, granted=lease.granted)
                    for lease in map(self._core.machine.leases.get, overdue[:_MAX_REVOKES_PER_CHECK])
                    if lease
                ]
                for end in ends:
                    self._logged_in.pop(end.id, None)
                await asyncio.gather(*map(self._end, ends))

    def _answer(self, question: bytes) -> bytes:
        """As the leader. No answer sends a renewal through the log."""
        if len(question) != _QUESTION.size:
            return b""
        number, renew = _QUESTION.unpack(question)
        if renew:
            lease = self._core.machine.leases.get(number)
            if lease is None or self._logged_in.get(number) != self._core.raft.term:
                return b""
            self._deadlines[number] = self._clock.monotonic() + lease.ttl
        return _ANSWER.pack(self.remaining(number))

    async def _end(self, revoke: StoreLeaseRevoke) -> None:
        command = StoreCommand(lease_revoke=revoke)
        # Refused: it was already revoked. Unavailable: the next leader will do it.
        with contextlib.suppress(RequestError, RaftUnavailableError):
            await self._core.propose(command, LeaseOutcome)
            log.debug("lease %d has ended", revoke.id)

    def _leadership(self, leading: bool) -> None:
        self._leads = leading
        if not leading:
            return
        now = self._clock.monotonic()
        for lease in self._core.machine.leases.leases.values():
            self._deadlines[lease.id] = max(self._deadlines.get(lease.id, 0.0), now + lease.ttl)
