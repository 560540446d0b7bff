"""Records when workload changes arrived, so that timelines can show how long admission and storage took.

Each master keeps only its own most recent requests, in memory.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable

from kybern.client.interface import Past, revision_of
from kybern.clock import Clock
from master.interface import Target
from master.storage.cache.watcher import CacheEvent

# People write these kinds; the bulk writes of controllers are not recorded.
_TRACKED_RESOURCES = frozenset({"deployments", "statefulsets", "daemonsets"})
_MAX_ENTRIES = 2000


class ArrivalTimes:
    """Seconds since the epoch by revision."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._by_revision: OrderedDict[int, float] = OrderedDict()

    def now(self) -> float:
        """This moment."""
        return self._clock.now().timestamp()

    def record(self, target: Target, document: bytes, arrived_at: float) -> None:
        """Record the arrival time of the request that produced a document."""
        if target.subresource not in ("", "scale") or target.resource.plural not in _TRACKED_RESOURCES:
            return
        # The first one counts: a later request that changed nothing has the same revision.
        self._by_revision.setdefault(revision_of(document), arrived_at)
        while len(self._by_revision) > _MAX_ENTRIES:
            self._by_revision.popitem(last=False)

    def with_arrival_times(self, events: Iterable[CacheEvent]) -> list[Past]:
        """The changes with their arrival times."""
        return [
            Past(e.new.raw if e.new else e.gone(), e.revision, e.seen, e.new is None, self._by_revision.get(e.revision))
            for e in events
        ]
