"""Drives `Liveness` on the leader: collects heartbeats from all masters, and ticks. Reads the API's EndpointSlice."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence

from kybern.api.errors import StatusError
from kybern.backoff import Backoff
from kybern.client import kinds
from kybern.client.controller import ControllerContext
from kybern.clock import until_tick
from kybern.key import Key
from master.controllers.nodes.liveness import Liveness
from master.controllers.nodes.relay import Relay
from master.heartbeats import Heartbeats, report_interval

log = logging.getLogger(__name__)

_API = Key("default", "kubernetes")
# A leadership that has not been extended for this share of `leader_lease` has missed a renewal.
_OVERDUE_SHARE = 1 / 3
# A master is silent when a report takes so many intervals. That is before the deadline of any node that it has heard.
_REPORT_TIMEOUT_INTERVALS = 3
# Seconds before a deadline at which the masters are asked once more, and the least between two rounds.
_LAST_CALL = 0.15
_MIN_DELAY = 0.05


class NodeMonitor:
    """`local` is the API server in this process; `remaining` gives the seconds that are left of the leadership."""

    def __init__(
        self,
        context: ControllerContext,
        local: Heartbeats | None = None,
        relay: Relay | None = None,
        remaining: Callable[[], float] | None = None,
        min_grace: Callable[[str], float] = lambda _: 0.0,
    ) -> None:
        self.liveness = Liveness(context.cluster, min_grace)
        self._context, self._clock = context, context.clock
        self._local, self._relay, self._remaining = local, relay, remaining
        self._changed: Callable[[Sequence[str]], None] = lambda _: None
        # When the leadership ends, and when that was last seen to move.
        self._term_end = self._extended_at = -math.inf

    async def run(self, synced: Callable[[], Awaitable[object]], changed: Callable[[Sequence[str]], None]) -> None:
        """Run until cancelled. After each tick and report, `changed` gets the nodes whose state has changed, if any.

        Nobody is judged until `synced` returns. Heartbeats are collected even then, or all nodes would write Leases.
        """
        self._changed = changed
        reports = self._local.reports() if self._local is not None else None
        collectors: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            ready = tasks.create_task(_awaited(synced), name="node-monitor-sync")
            while True:
                collectors = {address: task for address, task in collectors.items() if not task.done()}
                if self._relay is not None:
                    for address in self._masters(self._relay) - collectors.keys():
                        collectors[address] = tasks.create_task(self._follow(self._relay, address), name="heartbeats")
                if reports is not None:
                    self._take(next(reports))
                if self._leadership_is_renewed() and ready.done():
                    changed(self.liveness.tick(self._clock.monotonic()))
                await self._sleep()

    def _masters(self, relay: Relay) -> set[str]:
        api = self._context.informers.of(kinds.ENDPOINT_SLICES).get(_API)
        return relay.addresses(host for endpoint in (api.endpoints if api else ()) for host in endpoint.addresses)

    def _leadership_is_renewed(self) -> bool:
        if self._remaining is None:
            return True
        now = self._clock.monotonic()
        before, self._term_end = self._term_end, now + self._remaining()
        if self._term_end > before + _MIN_DELAY:
            self._extended_at = now
        return now < self._term_end and now - self._extended_at < _OVERDUE_SHARE * self._context.cluster.leader_lease

    async def _follow(self, relay: Relay, address: str) -> None:
        """Collect a master's reports, until it fails and is not listed any more."""
        backoff = Backoff(base=0.5, cap=5.0, rng=self._context.rng)
        while address in self._masters(relay):
            reported_at = None
            try:
                async with contextlib.aclosing(relay.reports(address)) as reports:
                    while True:
                        async with asyncio.timeout(_REPORT_TIMEOUT_INTERVALS * report_interval(self.liveness.timing)):
                            self._take(await anext(reports))
                        reported_at = self._clock.monotonic()
                        backoff.reset()
                        await self._sleep(early=_LAST_CALL)
            except (StatusError, TimeoutError) as error:
                if reported_at is not None:
                    now = self._clock.monotonic()
                    self.liveness.outage(now, now - reported_at)
                if not backoff.failures:
                    reason = str(error) or "no answer in time"
                    log.warning("cannot collect heartbeats from %s (%s); its nodes renew their Leases", address, reason)
            await asyncio.sleep(backoff.next())

    def _take(self, report: Mapping[str, float]) -> None:
        now = self._clock.monotonic()
        self._changed([name for name, age in report.items() if self.liveness.heard(name, now, age)])

    async def _sleep(self, early: float = 0.0) -> None:
        """Until the next round, or until so many seconds before a deadline."""
        delay = until_tick(report_interval(self.liveness.timing))
        if (left := self.liveness.until_deadline(self._clock.monotonic()) - early) > 0:
            delay = min(delay, max(left, _MIN_DELAY))
        await asyncio.sleep(delay)


async def _awaited(work: Callable[[], Awaitable[object]]) -> None:
    await work()
