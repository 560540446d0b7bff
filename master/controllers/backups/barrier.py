"""The master's side of the barrier at which the backups of several claims wait for each other, across nodes.

The barrier lets the claims of a project be read at one moment, so that their files agree. The protocol calls it a
meeting. While a node runs a backup, the master polls it for the numbered point at which that backup waits, and answers
once all backups are waiting. The nodes decide at which points they wait, and for how long (`node/backup/barrier.py`).

Each point is passed only once, so all backups that have passed it together were waiting at the same instant. No clocks
are compared.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

from kybern.backups.errors import BackupError
from kybern.pb.v1 import node_agent_pb2 as pb
from kybern.tasks import spawn, stop

# A function that sends a backup the barrier's latest answer, and returns the point at which the backup waits. It raises
# BackupError.
Exchange = Callable[[pb.MeetingPoint], Awaitable[pb.MeetingPoint]]

_RETRY_INTERVAL = 1.0


class Meeting:
    """The barrier for the backups of one moment, each of which is known by a name."""

    def __init__(self, names: Iterable[str]) -> None:
        # The backups that still take part in the barrier.
        self._present = set(names)
        # For each backup that waits at a point: its arrival, and the future that receives the answer for its node.
        self._waiting: dict[str, tuple[pb.MeetingPoint, asyncio.Future[pb.MeetingPoint]]] = {}
        # The number of the highest point that has been passed.
        self._passed = 0
        # The backups that have neither ended nor been given up. One that has left the barrier may still be uploading.
        self._awaited = set(self._present)
        # Set once every backup has ended, apart from those that were given up as too slow or unreachable.
        self.over = asyncio.Event()
        # Why a backup could not take part, by its name.
        self.absences: dict[str, str] = {}

    @contextlib.asynccontextmanager
    async def attending(self, name: str, exchange: Exchange | None) -> AsyncIterator[None]:
        """Keep a backup in step with the others while the block runs it. A backup that is alone needs no `exchange`."""
        relays = [spawn(self._relay(name, exchange), name="meeting of backups")] if exchange else []
        try:
            yield
        finally:
            await stop(*relays)
            self._forget(name)

    async def _relay(self, name: str, exchange: Exchange) -> None:
        """Poll a backup's node for the points at which it waits, and answer once it may pass.

        The polling continues after the backup has left, because its step on the node may be started again.
        """
        answer = pb.MeetingPoint()
        while True:
            try:
                arrival = await exchange(answer)
            except BackupError:
                self._give_up(name, "its agent did not answer")
                arrival = pb.MeetingPoint(left=True)
            if arrival.left or name not in self._present:
                self._leave(name)
                answer = pb.MeetingPoint(left=True)
                await asyncio.sleep(_RETRY_INTERVAL)
            elif arrival.number > answer.number:
                answer = await self._arrive(name, arrival)

    async def _arrive(self, name: str, arrival: pb.MeetingPoint) -> pb.MeetingPoint:
        """Wait until a backup may pass the point at which it has arrived, and return the answer for its node."""
        if arrival.number <= self._passed:
            return pb.MeetingPoint(number=arrival.number)
        answer: asyncio.Future[pb.MeetingPoint] = asyncio.get_running_loop().create_future()
        self._waiting[name] = arrival, answer
        self._advance()
        while not answer.done():
            await asyncio.wait([answer], timeout=arrival.patience)
            if answer.done():
                break
            if arrival.frozen:
                # Frozen pods cannot wait any longer, so the point is passed without the late backups. Those may ask for
                # another round.
                self._pass(arrival.number)
            else:
                for late in sorted(self._present - self._waiting.keys()):
                    self._give_up(late, f"it was not ready within {arrival.patience:g} s")
        return answer.result()

    def _advance(self) -> None:
        """Let the backups at the earliest point pass, if all backups are waiting.

        A backup that waits at a later point has skipped the earlier one, and keeps waiting.
        """
        if self._waiting and self._present <= self._waiting.keys():
            self._pass(min(arrival.number for arrival, _ in self._waiting.values()))

    def _pass(self, number: int) -> None:
        """Release the backups that wait at this point, and tell them whether any of them asks for another round."""
        self._passed = max(self._passed, number)
        there = {name: each for name, each in self._waiting.items() if each[0].number == number}
        again = any(arrival.again for arrival, _ in there.values())
        for name, (_, answer) in there.items():
            del self._waiting[name]
            answer.set_result(pb.MeetingPoint(number=number, met=True, again=again))

    def _leave(self, name: str) -> None:
        """Take a backup out of the barrier, so that the others go on without it. `over` still waits for its end."""
        self._present.discard(name)
        self._waiting.pop(name, None)
        self._advance()

    def _give_up(self, name: str, reason: str) -> None:
        if name in self._present:
            self.absences[name] = reason
            self._forget(name)

    def _forget(self, name: str) -> None:
        """Take a backup out of the barrier, and stop waiting for its end."""
        self._leave(name)
        self._awaited.discard(name)
        if not self._awaited:
            self.over.set()
