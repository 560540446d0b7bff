"""Lease expiry. Every member tracks deadlines, but only the leader acts on them.

An expiry is a command in the log like any other. A new leader restarts every TTL: it cannot know which renewals its
predecessor was about to commit.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging

from typing_extensions import override

from kybern.clock import Clock, until_tick
from kybern.pb.v1.store_pipe_pb2 import StoreCommand, StoreLeaseRevoke
from store.mvcc.outcomes import LeaseOutcome
from store.mvcc.state_machine import LeaseObserver
from store.raft.interface import RaftUnavailableError
from store.server.core import Core, RequestError

log = logging.getLogger(__name__)

# Seconds between checks. A very late check means that the process was suspended.
_INTERVAL = 0.5
# Leases expired per check, matching etcd's leaseRevokeRate.
_MAX_REVOKES_PER_CHECK = 500


class LeaseClock(LeaseObserver):
    """Implements `LeaseObserver`; `run` expires leases while this member leads."""

    def __init__(self, core: Core, clock: Clock) -> None:
        self._core = core
        self._clock = clock
        self._deadlines: dict[int, float] = {}
        self._checked_at = clock.monotonic()
        # Whether this member leads and has restarted all TTLs.
        self._leads = False
        core.raft.on_leadership(self._leadership)

    @override
    def lease_renewed(self, lease: int, ttl: int) -> None:
        self._deadlines[lease] = self._clock.monotonic() + ttl

    @override
    def lease_ended(self, lease: int) -> None:
        self._deadlines.pop(lease, None)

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
        stopped = now - self._checked_at - (0.0 if self._core.raft.status().trouble else 2 * _INTERVAL)
        self._checked_at = now
        if stopped > 0:
            self._deadlines = {lease: deadline + stopped for lease, deadline in self._deadlines.items()}
        return [lease for lease, deadline in self._deadlines.items() if deadline <= now]

    async def run(self) -> None:
        """Expire leases until cancelled."""
        if self._core.raft.is_leader:
            self._leadership(True)
        while True:
            await asyncio.sleep(until_tick(_INTERVAL))
            overdue = self.overdue()
            if overdue and self._leads:
                # Renewals are counted now: one that is applied before the proposal is made saves the lease.
                ends = [
                    StoreLeaseRevoke(id=lease.id, renewals=lease.renewals, granted=lease.granted)
                    for lease in map(self._core.machine.leases.get, overdue[:_MAX_REVOKES_PER_CHECK])
                    if lease
                ]
                await asyncio.gather(*map(self._end, ends))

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
