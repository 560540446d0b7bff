"""The space quota: a member refuses writes before it proposes them, and shares that through the alarm AT_QUOTA.

The state machine takes no part in it, so members of any version and with any quota apply the same log alike.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging

from kybern.clock import until_tick
from kybern.pb.etcd.maintenance_pb2 import AlarmRequest
from kybern.pb.v1.store_pipe_pb2 import StoreCommand
from store.mvcc.alarms import AT_QUOTA
from store.mvcc.state_machine import StoreMachine
from store.raft.interface import Raft, RaftUnavailableError

log = logging.getLogger(__name__)

_INTERVAL = 1.0
# Both are several of the largest requests.
_MIN_RESERVE = 8 * 1024**2
_MIN_ROOM = 3 * 1024**2


class Quota:
    """A size limit, based on the state's own estimate (`KeySpace.footprint`).

    Beyond it lies a reserve for the writes that a cluster needs in order to delete things and to keep a leader.
    """

    def __init__(self, raft: Raft, machine: StoreMachine, limit: int) -> None:
        self._raft = raft
        self._machine = machine
        self.limit = limit
        self._reserve = max(limit // 10, _MIN_RESERVE)
        # What must be free for the alarm to end, so that the next write does not raise it again.
        self._room = min(max(limit // 50, _MIN_ROOM), limit // 2)
        # The most that was in use while the present alarm has been on.
        self._peak = 0

    def fits(self, size: int) -> bool:
        """Whether any write of so many bytes may be proposed."""
        return self._machine.keys.footprint + size <= self.limit and not self._machine.alarms.at_quota

    async def admits(self, size: int, *, reserve: bool = False) -> bool:
        """Whether a write that sets keys may be proposed. The first that exceeds the quota raises the alarm.

        Raises:
            RaftUnavailableError: when the alarm could not be committed; then the write could not be either.
        """
        if self.fits(size):
            return True
        used = self._machine.keys.footprint
        if not self._machine.alarms.at_quota:
            log.warning("the quota of %d bytes is reached (%d used): raising the alarm NOSPACE", self.limit, used)
            await self._set_alarm(AlarmRequest.ACTIVATE, self._raft.member_id)
        return reserve and used + size <= self.limit + self._reserve

    async def run(self) -> None:
        """End alarms until cancelled."""
        while True:
            await asyncio.sleep(until_tick(_INTERVAL))
            with contextlib.suppress(RaftUnavailableError):
                await self.clear_alarms()

    async def clear_alarms(self) -> None:
        """Clear the alarms whose cause is gone.

        Raises:
            RaftUnavailableError: when that could not be committed.
        """
        members, used = self._machine.alarms.at_quota, self._machine.keys.footprint
        self._peak = max(self._peak, used) if members else 0
        if used > self.limit - self._room:
            return
        # Another member may be down, or have a smaller quota: its alarm ends only if space has been freed.
        freed = self._raft.is_leader and used <= self._peak - self._room
        for member in members:
            if freed or member == self._raft.member_id:
                log.info("%d of %d bytes are used: clearing the alarm NOSPACE", used, self.limit)
                await self._set_alarm(AlarmRequest.DEACTIVATE, member)

    async def _set_alarm(self, action: AlarmRequest.AlarmAction.ValueType, member: int) -> None:
        alarm = AlarmRequest(action=action, memberID=member, alarm=AT_QUOTA)
        await self._raft.propose(StoreCommand(alarm=alarm).SerializeToString())
