"""Metrics of the controllers and the scheduler of this process, under the names that Kubernetes' dashboards use."""

from __future__ import annotations

import time
from collections.abc import Hashable

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram

# Controllers come and go with each term of leadership, while counters must keep growing.
REGISTRY = CollectorRegistry()
BUCKETS = (0.001, 0.01, 0.1, 1, 10)

_DEPTH = Gauge("workqueue_depth", "Keys that wait.", ["name"], registry=REGISTRY)
_ADDS = Counter("workqueue_adds", "Keys that were queued.", ["name"], registry=REGISTRY)
_RETRIES = Counter("workqueue_retries", "Keys that were queued with back-off.", ["name"], registry=REGISTRY)
_WAITED = Histogram(
    "workqueue_queue_duration_seconds", "Time in the queue.", ["name"], buckets=BUCKETS, registry=REGISTRY
)
_WORKED = Histogram("workqueue_work_duration_seconds", "Time to process.", ["name"], buckets=BUCKETS, registry=REGISTRY)


class QueueMetrics:
    """What a `WorkQueue` reports to."""

    def __init__(self, name: str) -> None:
        self._depth, self._adds, self.retries = _DEPTH.labels(name), _ADDS.labels(name), _RETRIES.labels(name)
        self._waited, self._worked = _WAITED.labels(name), _WORKED.labels(name)
        self._since: dict[Hashable, float] = {}

    def added(self, key: Hashable) -> None:
        """The key begins to wait."""
        self._adds.inc()
        self._depth.inc()
        self._since[key] = time.monotonic()

    def started(self, key: Hashable) -> None:
        """The key is handed out."""
        now = time.monotonic()
        self._depth.dec()
        self._waited.observe(now - self._since[key])
        self._since[key] = now

    def done(self, key: Hashable) -> None:
        """The key has been processed."""
        self._worked.observe(time.monotonic() - self._since.pop(key))

    def close(self) -> None:
        """Nobody takes the keys that still wait."""
        self._depth.set(0)
