"""Fair queuing: under overload every client makes progress, however many requests the others send.

Requests are classified into priority levels, each with its own seats (`flows`). Within a level each client has a queue,
and the queues take turns. Long-running requests and administrators never wait.
"""

from __future__ import annotations

import asyncio
import math
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

from kybern.api.errors import StatusError, too_many_requests
from master.apiserver.seen import Seen
from master.rest.flows import Flows

# The total number of seats. Requests mostly wait for the store, or for a webhook that may call back into this server,
# so this is more than one core could process at once.
SEATS = 240
_PATIENCE_SECONDS = 30.0


@dataclass(slots=True)
class Level:
    """The seats and queues of one level. Queues are kept in round-robin order."""

    seats: int
    # The seats that it can lend, and its maximum including borrowed ones.
    lendable: int = 0
    most_seats: float = math.inf
    # The queue length per client; with 0, a request that finds no seat is rejected.
    most_waiting: int = 300
    exempt: bool = False
    used: int = 0
    queues: OrderedDict[str, deque[asyncio.Future[None]]] = field(default_factory=OrderedDict)
    refused: int = 0

    @property
    def waiting(self) -> int:
        """How many requests wait."""
        return sum(map(len, self.queues.values()))

    @property
    def idle(self) -> bool:
        """Whether no request is running or queued."""
        return not self.used and not self.queues

    def next(self) -> None:
        """Give a seat to the next client."""
        client, queue = self.queues.popitem(last=False)
        turn = queue.popleft()
        if queue:
            self.queues[client] = queue
        if not turn.done():
            self.used += 1
            turn.set_result(None)

    def leave(self, client: str, turn: asyncio.Future[None]) -> None:
        """Remove a request that has stopped waiting."""
        queue = self.queues.get(client)
        if queue is not None and turn in queue:
            queue.remove(turn)
            if not queue:
                del self.queues[client]


def levels_of(specs: Mapping[str, Mapping[str, Any]]) -> dict[str, Level]:
    """Build the levels from PriorityLevelConfigurations, dividing the seats by their shares."""
    limited = {name: spec.get("limited") or spec.get("exempt") or {} for name, spec in specs.items()}
    total = sum(one.get("nominalConcurrencyShares", 0) for one in limited.values()) or 1
    found = {}
    for name, one in limited.items():
        seats = math.ceil(SEATS * one.get("nominalConcurrencyShares", 0) / total)
        response = one.get("limitResponse") or {}
        queuing = response.get("queuing") or {}
        waits = response.get("type") == "Queue"
        limit = one.get("borrowingLimitPercent")
        found[name] = Level(
            seats=seats,
            lendable=seats * one.get("lendablePercent", 0) // 100,
            most_seats=math.inf if limit is None else seats * (100 + limit) / 100,
            # As many as Kubernetes' hand of queues holds; here each client has a queue of its own.
            most_waiting=queuing.get("handSize", 8) * queuing.get("queueLengthLimit", 50) if waits else 0,
            exempt=specs[name].get("type") == "Exempt",
        )
    return found


class Queues:
    """The levels of a server."""

    def __init__(self, flows: Flows | None = None) -> None:
        self._flows = flows or Flows()
        self._generation = self._flows.generation
        self.levels = levels_of(self._flows.levels())

    def _follow(self) -> None:
        """Apply the current configuration. Running and queued requests are not affected."""
        self._generation = self._flows.generation
        wanted = levels_of(self._flows.levels())
        for name, level in list(self.levels.items()):
            new = wanted.pop(name, None)
            if new is not None:
                level.seats, level.lendable, level.most_seats = new.seats, new.lendable, new.most_seats
                level.most_waiting, level.exempt = new.most_waiting, new.exempt
            elif level.idle:
                del self.levels[name]
        self.levels |= wanted
        self._pass_on()

    def _free(self, level: Level) -> bool:
        """Whether a level has a free seat, or can borrow one."""
        if level.used < level.seats:
            return True
        if level.used >= level.most_seats:
            return False
        borrowed = sum(max(0, one.used - one.seats) for one in self.levels.values())
        return borrowed < sum(min(one.lendable, max(0, one.seats - one.used)) for one in self.levels.values())

    def _pass_on(self) -> None:
        """Give free seats to queued requests, using each level's own seats first."""
        for own in (True, False):
            for level in self.levels.values():
                while level.queues and (level.used < level.seats if own else self._free(level)):
                    level.next()

    async def take(self, level: Level, client: str) -> None:
        """Wait for a place.

        Raises:
            StatusError: 429 when the client has too many requests waiting, or its turn does not come in time.
        """
        if not level.queues and self._free(level):
            level.used += 1
            return
        if len(level.queues.get(client, ())) >= level.most_waiting:
            level.refused += 1
            raise _too_many()
        turn = asyncio.get_running_loop().create_future()
        level.queues.setdefault(client, deque()).append(turn)
        try:
            async with asyncio.timeout(_PATIENCE_SECONDS):
                await turn
        except BaseException as error:
            if turn.done() and not turn.cancelled():
                # A seat was granted at the same moment; pass it on.
                self.give_back(level)
            level.leave(client, turn)
            if isinstance(error, TimeoutError):
                level.refused += 1
                raise _too_many() from None
            raise

    def give_back(self, level: Level) -> None:
        """Give a place up."""
        level.used -= 1
        self._pass_on()

    @asynccontextmanager
    async def turn(self, seen: Seen) -> AsyncIterator[None]:
        """Serve a request when its turn has come.

        Raises:
            StatusError: 429, with a retry delay.
        """
        if self._generation != self._flows.generation:
            self._follow()
        flow = self._flows.of(seen)
        level = None if seen.lasting else self.levels.get(flow.level)
        if level is None or level.exempt:
            yield
            return
        await self.take(level, flow.client)
        try:
            yield
        finally:
            self.give_back(level)


def _too_many() -> StatusError:
    return too_many_requests("too many queued requests from this client, please try again later")
