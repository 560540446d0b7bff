"""The scheduler's metrics, named like kube-scheduler's."""

from __future__ import annotations

from prometheus_client import Counter, Gauge, Histogram

from kybern.client.metrics import BUCKETS, REGISTRY

PENDING = Gauge("scheduler_pending_pods", "Pods that wait, by what for.", ["queue"], registry=REGISTRY)
_ATTEMPTS = Counter("scheduler_schedule_attempts", "Attempts by result.", ["profile", "result"], registry=REGISTRY)
PREEMPTIONS = Counter("scheduler_preemption_attempts", "Attempts to make room for a pod.", registry=REGISTRY)
ALGORITHM = Histogram(
    "scheduler_scheduling_algorithm_duration_seconds", "Time to choose a node.", buckets=BUCKETS, registry=REGISTRY
)


def count_attempt(profile: str, result: str) -> None:
    """`result` is `scheduled`, `unschedulable` or `error`."""
    _ATTEMPTS.labels(profile, result).inc()
