"""What a daemon knows to be wrong with itself, for as long as it is.

Code that catches an error and goes on calls `report`, and `resolve` once it works again. Like logging, this is
reachable from anywhere, threads included. The daemon publishes `problems().current()`.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from kybern.findings import Finding, Ref


@dataclass(frozen=True, slots=True)
class _Entry:
    finding: Finding
    shown_from: float
    shown_until: float
    scope: object
    confirmed: bool


# The innermost block of `Problems.scope` that the running code is in.
_SCOPE: ContextVar[object] = ContextVar("problems_scope", default=None)


class Problems:
    """The findings of one daemon."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._entries: dict[tuple[str, Ref | None], _Entry] = {}

    def report(self, finding: Finding, *, after: float = 0.0, ttl: float = math.inf, again: bool = False) -> None:
        """Add or update a finding.

        Args:
            finding: its reason and object identify it.
            after: seconds from its first report until it counts, for failures that a retry usually ends.
            ttl: seconds after its last report at which it ends by itself, where nothing will call `resolve`.
            again: it counts only if it is reported again once `after` has passed, for work that nothing retries.
        """
        now, key = self._monotonic(), (finding.reason, finding.object)
        earlier = self._entries.get(key)
        shown_from = earlier.shown_from if earlier is not None and now < earlier.shown_until else now + after
        self._entries[key] = _Entry(finding, shown_from, now + ttl, _SCOPE.get(), not again or now >= shown_from)

    def resolve(self, reason: str, about: Ref | None = None) -> None:
        """End a finding, if there is one."""
        self._entries.pop((reason, about), None)

    @contextmanager
    def scope(self) -> Iterator[None]:
        """End, with the block, what it and its tasks have reported: nobody would resolve that any more."""
        scope = object()
        token = _SCOPE.set(scope)
        try:
            yield
        finally:
            _SCOPE.reset(token)
            for key, entry in self._entries.copy().items():
                if entry.scope is scope:
                    self._entries.pop(key, None)

    def current(self) -> list[Finding]:
        """The findings that count now, the oldest first."""
        now = self._monotonic()
        findings = []
        for key, entry in self._entries.copy().items():
            if now >= entry.shown_until:
                self._entries.pop(key, None)
            elif entry.confirmed and now >= entry.shown_from:
                findings.append(entry.finding)
        return findings


_OF_PROCESS = Problems()
# Set where several daemons share a process, as in tests.
PROBLEMS: ContextVar[Problems] = ContextVar("problems", default=_OF_PROCESS)


def problems() -> Problems:
    """Those of the daemon that the caller is part of."""
    return PROBLEMS.get()


class FindingSet:
    """The findings of a part that works all of them out at once."""

    def __init__(self, after: float = 0.0) -> None:
        """A finding counts once it has lasted for `after` seconds."""
        self._after = after
        self._reported: set[tuple[str, Ref | None]] = set()

    def replace(self, findings: Iterable[Finding]) -> bool:
        """Report these and resolve the earlier ones; returns whether any has come or gone."""
        before, self._reported = self._reported, set()
        for finding in findings:
            problems().report(finding, after=self._after)
            self._reported.add((finding.reason, finding.object))
        for reason, about in before - self._reported:
            problems().resolve(reason, about)
        return before != self._reported
