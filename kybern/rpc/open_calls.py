"""Ends the open calls of a server, such as watches and shells, when their credentials are revoked."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Hashable
from dataclasses import dataclass
from functools import partial

# Seconds for which a revoked call may go on. The request that revokes its own credential must still get its answer.
GRACE_PERIOD = 1.0


@dataclass(frozen=True, slots=True, eq=False)
class _Call:
    is_revoked: Callable[[], bool]
    end: Callable[[], object]
    topics: Collection[Hashable]


class OpenCalls:
    """The calls that are being served. It does no work until it is told to check some again."""

    def __init__(self) -> None:
        self._calls: set[_Call] = set()
        self._by_topic: dict[Hashable, set[_Call]] = {}
        # What is to be checked next: all calls, or those of some topics.
        self._all_are_due = False
        self._due: set[Hashable] = set()
        self._changed = asyncio.Event()

    def add(
        self, is_revoked: Callable[[], bool], end: Callable[[], object], topics: Collection[Hashable] = ()
    ) -> Callable[[], None]:
        """Register a call, and the `topics` that it depends on. Returns the function to call when it is over."""
        call = _Call(is_revoked, end, topics)
        self._calls.add(call)
        for topic in topics:
            self._by_topic.setdefault(topic, set()).add(call)
        return partial(self._remove, call)

    def recheck(self) -> None:
        """Say that any credential may have been revoked."""
        self._all_are_due = True
        self._changed.set()

    def recheck_about(self, topic: Hashable) -> None:
        """Say that the calls which depend on a topic may have been revoked."""
        if topic in self._by_topic:
            self._due.add(topic)
            self._changed.set()

    async def run(self) -> None:
        """End the revoked calls until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            due = self._calls if self._all_are_due else {c for t in self._due for c in self._by_topic.get(t, ())}
            self._all_are_due, self._due = False, set()
            revoked = [call for call in due if call.is_revoked()]
            await asyncio.sleep(GRACE_PERIOD)
            for call in revoked:
                # A credential that was made a moment ago looks revoked until the cache has it, and so does a call
                # whose binding is being replaced.
                if call in self._calls and call.is_revoked():
                    self._remove(call)
                    call.end()

    def _remove(self, call: _Call) -> None:
        if call not in self._calls:
            return
        self._calls.remove(call)
        for topic in call.topics:
            self._by_topic[topic].remove(call)
            if not self._by_topic[topic]:
                del self._by_topic[topic]
