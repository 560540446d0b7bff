"""Queries node agents for what only they know: listening ports, connections to pods, and the node's settings.

The answers are cached, and each health check repeats only a few queries.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from typing import Generic, Protocol, TypeVar

from kybern.api.errors import StatusError
from kybern.clock import Clock
from kybern.connections import Evidence
from kybern.document import Document
from kybern.findings import Ref
from master.explain.cluster_state import Connections, Ports

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")

_MAX_QUESTIONS = 16
_TIMEOUT = 1.0
# Seconds for which a check goes on with questions that have no current answer.
_CATCH_UP_TIMEOUT = 2.0
# Seconds by which a question may be overdue before its answer is no longer current.
_MAX_DELAY = 60.0


class Agents(Protocol):
    """The interface for querying node agents with the API server's own permissions.

    Each method raises StatusError when the node does not answer.
    """

    async def ports(self, question: Ports) -> Mapping[int, bool]:
        """The ports that a pod listens on, and whether each is reachable from outside."""
        ...

    async def connections(self, question: Connections, sample: int | None = None) -> Evidence:
        """What the nodes find when they connect to a Service's endpoints: all, or a random `sample` of them."""
        ...

    async def settings(self, node: str) -> Document:
        """The cluster settings in force on a node."""
        ...

    async def output(self, namespace: str, pod: str) -> Sequence[str]:
        """Fetch the last log lines of a pod's failing container, which `kybern why` also shows."""
        ...

    async def site_output(self, site: Ref) -> Sequence[str]:
        """The same for a pod behind a failing Ingress or HTTPRoute."""
        ...


class Answers(Generic[K, V]):
    """A cache of the latest answer to each query to a node agent.

    `lifetime_of` takes an answer, or None if the query failed, and returns the seconds until the query is repeated.
    """

    def __init__(self, clock: Clock, lifetime_of: Callable[[V | None], float], timeout: float = _TIMEOUT) -> None:
        self._timeout = timeout
        self._clock = clock
        self._lasts = lifetime_of
        self._due: dict[K, float] = {}
        self.known: dict[K, V] = {}
        # The questions without a current answer for which the last `refresh` had no time.
        self.unasked: set[K] = set()

    async def refresh(self, questions: Sequence[K], ask: Callable[[K], Awaitable[V]]) -> set[K]:
        """Ask the new and the most overdue of `questions`, and return the questions whose answers have changed.

        Cached answers to any other questions are dropped.
        """
        now = self._clock.monotonic()
        self.unasked = {q for q in questions if q in self.unasked or self._due.get(q, -math.inf) < now - _MAX_DELAY}
        # A new question waits behind the overdue ones, or a namespace that changes all the time would take every turn.
        self._due = {question: self._due.get(question, now) for question in questions}
        self.known = {question: answer for question, answer in self.known.items() if question in self._due}
        due = sorted((q for q, at in self._due.items() if at <= now), key=self._due.__getitem__)
        changed = set()

        async def refresh_answer(question: K) -> None:
            """Ask an agent one question again, cache the answer, and note whether it has changed."""
            answer = None
            # A node that does not answer has a finding of its own.
            with contextlib.suppress(StatusError, TimeoutError):
                async with asyncio.timeout(self._timeout):
                    answer = await ask(question)
                if self.known.get(question) != answer:
                    changed.add(question)
                self.known[question] = answer
            self._due[question] = now + self._lasts(answer)
            self.unasked.discard(question)

        waiting = iter([*due[:_MAX_QUESTIONS], *(q for q in due[_MAX_QUESTIONS:] if q in self.unasked)])

        async def take_turns() -> None:
            """Ask one question after another, so that a slow answer holds up no other."""
            while self._clock.monotonic() < now + _CATCH_UP_TIMEOUT and (question := next(waiting, None)) is not None:
                await refresh_answer(question)

        await asyncio.gather(*(take_turns() for _ in due[:_MAX_QUESTIONS]))
        return changed
