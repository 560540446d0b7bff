"""Records on each Ingress, HTTPRoute and Gateway what this proxy does not serve of it. Writes events."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping

from kybern.api.types.base import Object
from kybern.api.types.ingresses import PROBLEM_REASONS, REPORT_INTERVAL, SERVED
from kybern.client.events import WARNING, EventRecorder
from kybern.clock import Clock
from node.proxy.ingress.ownership import Problem, Source


class Reporter:
    """An object has one current event: a warning that is repeated while it holds, or `Served` once it is over."""

    def __init__(self, events: EventRecorder, clock: Clock) -> None:
        self._events = events
        self._clock = clock
        # By uid.
        self._reported: dict[str, tuple[Problem, float]] = {}

    async def report(self, objects: Mapping[Source, Object], problems: Mapping[Source, Mapping[str, str]]) -> None:
        """Record what has changed or is due again."""
        before, self._reported = self._reported, {}
        now = self._clock.monotonic()
        for source, about in objects.items():
            messages = problems.get(source)
            if not messages:
                if about.uid in before:
                    self._events.record(about, SERVED, "the proxy serves all of it")
                continue
            reasons = sorted(messages, key=PROBLEM_REASONS.index)
            problem = Problem(reasons[0], "; also, ".join(messages[reason] for reason in reasons))
            last, at = before.get(about.uid, (None, now))
            if last != problem or now - at >= REPORT_INTERVAL:
                self._events.record(about, *problem, type=WARNING)
                at = now
                await asyncio.sleep(0)
            self._reported[about.uid] = (problem, at)
