"""Fair queuing: under overload every client makes progress, however many requests the others send.

Requests are classified into priority levels, each with its own seats (`classifier`). Within a level each client has a
queue, and the queues take turns. Long-running requests and administrators never wait.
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
from master.apiserver.flowcontrol.classifier import FlowClassifier
from master.apiserver.request_info import RequestInfo
from master.slow_backends import release_seat

# The total number of seats. Requests mostly wait for the store, or for a webhook that may call back into this server,
# so this is more than one core could process at once.
SEATS = 240
_QUEUE_TIMEOUT = 30.0


@dataclass(slots=True)
class PriorityLevel:
    """The seats and queues of one level. Queues are kept in round-robin order."""

    seats: int
    # The seats that it can lend, and its maximum including borrowed ones.
    lendable: int = 0
    max_seats: float = math.inf
    # The queue length per client; with 0, a request that finds no seat is rejected.
    max_queue_length: int = 300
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
        waiter = queue.popleft()
        if queue:
            self.queues[client] = queue
        if not waiter.done():
            self.used += 1
            waiter.set_result(None)

    def leave(self, client: str, waiter: asyncio.Future[None]) -> None:
        """Remove a request that has stopped waiting."""
        queue = self.queues.get(client)
        if queue is not None and waiter in queue:
            queue.remove(waiter)
            if not queue:
                del self.queues[client]


def levels_of(specs: Mapping[str, Mapping[str, Any]]) -> dict[str, PriorityLevel]:
    """Build the levels from PriorityLevelConfigurations, dividing the seats by their shares."""
    limited = {name: spec.get("limited") or spec.get("exempt") or {} for name, spec in specs.items()}
    total = sum(limits.get("nominalConcurrencyShares", 0) for limits in limited.values()) or 1
    levels = {}
    for name, limits in limited.items():
        seats = math.ceil(SEATS * limits.get("nominalConcurrencyShares", 0) / total)
        response = limits.get("limitResponse") or {}
        queuing = response.get("queuing") or {}
        waits = response.get("type") == "Queue"
        limit = limits.get("borrowingLimitPercent")
        levels[name] = PriorityLevel(
            seats=seats,
            lendable=seats * limits.get("lendablePercent", 0) // 100,
            max_seats=math.inf if limit is None else seats * (100 + limit) / 100,
            # As many as Kubernetes' hand of queues holds; here each client has a queue of its own.
            max_queue_length=queuing.get("handSize", 8) * queuing.get("queueLengthLimit", 50) if waits else 0,
            exempt=specs[name].get("type") == "Exempt",
        )
    return levels


class FairQueues:
    """The levels of a server."""

    def __init__(self, flows: FlowClassifier | None = None) -> None:
        self._flows = flows or FlowClassifier()
        self._generation = self._flows.generation
        self.levels = levels_of(self._flows.levels())

    def _apply_configuration(self) -> None:
        """Apply the current configuration. Running and queued requests are not affected."""
        self._generation = self._flows.generation
        configured = levels_of(self._flows.levels())
        for name, level in list(self.levels.items()):
            new = configured.pop(name, None)
            if new is not None:
                level.seats, level.lendable, level.max_seats = new.seats, new.lendable, new.max_seats
                level.max_queue_length, level.exempt = new.max_queue_length, new.exempt
            elif level.idle:
                del self.levels[name]
        self.levels |= configured
        self._dispatch()

    def _free(self, level: PriorityLevel) -> bool:
        """Whether a level has a free seat, or can borrow one."""
        if level.used < level.seats:
            return True
        if level.used >= level.max_seats:
            return False
        borrowed = sum(max(0, other.used - other.seats) for other in self.levels.values())
        return borrowed < sum(min(other.lendable, max(0, other.seats - other.used)) for other in self.levels.values())

    def _dispatch(self) -> None:
        """Give free seats to queued requests, using each level's own seats first."""
        for own in (True, False):
            for level in self.levels.values():
                while level.queues and (level.used < level.seats if own else self._free(level)):
                    level.next()

    async def take(self, level: PriorityLevel, client: str) -> None:
        """Wait for a place.

        Raises:
            StatusError: 429 when the client has too many requests waiting, or its turn does not come in time.
        """
        if not level.queues and self._free(level):
            level.used += 1
            return
        if len(level.queues.get(client, ())) >= level.max_queue_length:
            level.refused += 1
            raise _too_many()
        waiter = asyncio.get_running_loop().create_future()
        level.queues.setdefault(client, deque()).append(waiter)
        try:
            async with asyncio.timeout(_QUEUE_TIMEOUT):
                await waiter
        except BaseException as error:
            if waiter.done() and not waiter.cancelled():
                # A seat was granted at the same moment; pass it on.
                self.release_seat(level)
            level.leave(client, waiter)
            if isinstance(error, TimeoutError):
                level.refused += 1
                raise _too_many() from None
            raise

    def release_seat(self, level: PriorityLevel) -> None:
        """Give a place up."""
        level.used -= 1
        self._dispatch()

    @asynccontextmanager
    async def turn(self, info: RequestInfo) -> AsyncIterator[None]:
        """Serve a request when its turn has come.

        Raises:
            StatusError: 429, with a retry delay.
        """
        if self._generation != self._flows.generation:
            self._apply_configuration()
        flow = self._flows.of(info)
        level = None if info.long_running else self.levels.get(flow.level)
        if level is None or level.exempt:
            yield
            return
        await self.take(level, flow.client)
        seats = [level]

        def release() -> None:
            if seats:
                self.release_seat(seats.pop())

        token = release_seat.set(release)
        try:
            yield
        finally:
            release_seat.reset(token)
            release()


def _too_many() -> StatusError:
    return too_many_requests("too many queued requests from this client, please try again later")
