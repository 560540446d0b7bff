"""Computes the replicas for one metric. Pure; values are integer milli-units, as in Kubernetes.

The formula is `replicas * usage / target`, rounded up. Pods without metrics can only dampen a change: they count as
idle when scaling up and as busy when scaling down.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any, NamedTuple, Protocol

from typing_extensions import override

from kybern.api.pod_resources import of_whole_pod
from kybern.api.quantity import canonical, milli, of
from kybern.api.types import Pod
from kybern.document import Document

# For this long after a pod starts, its CPU usage may reflect initialization.
_STARTING = timedelta(minutes=5)
# A pod that turned unready so soon after its start has never been ready.
_NEVER_READY = timedelta(seconds=30)


class MetricUnavailableError(Exception):
    """A metric yields no recommendation; the message and `reason` say why."""

    def __init__(self, text: str, reason: str = "") -> None:
        super().__init__(text)
        self.reason = reason


class Sample(NamedTuple):
    """A pod's value, measured over `window` until a moment."""

    value: int
    at: datetime
    window: timedelta = timedelta()


class Tolerance(NamedTuple):
    """The fraction by which usage may miss its target without scaling."""

    down: float = 0.1
    up: float = 0.1

    def covers(self, ratio: float) -> bool:
        """Whether `ratio` (usage / target) is within tolerance."""
        return 1 - self.down <= ratio <= 1 + self.up


class Proposal(NamedTuple):
    """A metric's recommendation, and its current value for the status."""

    replicas: int
    current: Document


class MetricTarget(Protocol):
    """A per-pod metric target."""

    def compare(self, used: Mapping[str, int]) -> tuple[float, Document]:
        """The ratio of usage to target, and the current value for the status."""
        ...

    def full(self, pod: str) -> int:
        """The value of a pod that is busy."""
        ...


class Utilization(MetricTarget):
    """A percentage of what pods request."""

    def __init__(self, percent: int, requests: Mapping[str, int]) -> None:
        self._percent = percent
        self._requests = requests

    @override
    def compare(self, used: Mapping[str, int]) -> tuple[float, Document]:
        requested = sum(self._requests[pod] for pod in used)
        if not requested:
            raise MetricUnavailableError("no metrics returned matched known pods")
        percent = sum(used.values()) * 100 // requested
        mean = sum(used.values()) // len(used)
        return percent / self._percent, {"averageUtilization": percent, "averageValue": format_quantity(mean)}

    @override
    def full(self, pod: str) -> int:
        """The pod's full request, or the target if that is higher."""
        return self._requests[pod] * max(100, self._percent) // 100


class Average(MetricTarget):
    """A value per pod."""

    def __init__(self, target: int) -> None:
        self._target = target

    @override
    def compare(self, used: Mapping[str, int]) -> tuple[float, Document]:
        mean = sum(used.values()) // len(used)
        return mean / self._target, {"averageValue": format_quantity(mean)}

    @override
    def full(self, _: str) -> int:
        return self._target


def format_quantity(thousandths: int) -> str:
    """A value as a quantity."""
    return canonical(f"{thousandths}m")


def requests_of(pods: Iterable[Pod], resource: str, container: str = "") -> dict[str, int]:
    """The pods' requests for a resource, for all containers or one.

    Raises:
        MetricUnavailableError: when one of them has no request, so utilization is undefined.
    """
    return {pod.name: _request(pod, resource, container) for pod in pods}


def _request(pod: Pod, resource: str, container: str) -> int:
    whole = of_whole_pod(pod.spec)
    if whole.requests and not container:
        if resource not in whole.requests:
            raise MetricUnavailableError(f"missing pod-level request for {resource} in Pod {pod.name}")
        return milli(whole.requests[resource])
    sidecars = (c for c in pod.spec.init_containers if c.restart_policy == "Always")
    chosen = [c for c in (*pod.spec.containers, *sidecars) if container in ("", c.name)]
    if not chosen:
        raise MetricUnavailableError(f"container {container} not found in Pod {pod.name}")
    for entry in chosen:
        if resource not in entry.resources.requests:
            raise MetricUnavailableError(f"missing request for {resource} in container {entry.name} of Pod {pod.name}")
    return sum(milli(c.resources.requests[resource]) for c in chosen)


def replicas_for_pod_metric(
    current: int,
    pods: Collection[Pod],
    samples: Mapping[str, Sample],
    goal: MetricTarget,
    tolerance: Tolerance,
    now: datetime,
    *,
    cpu: bool = False,
) -> Proposal:
    """The recommendation from per-pod values. With `cpu`, starting pods are excluded.

    Raises:
        MetricUnavailableError: when no pod has a usable value.
    """
    used: dict[str, int] = {}
    unready, missing = [], []
    for pod in pods:
        sample = samples.get(pod.name)
        if pod.deleting or pod.status.phase == "Failed":
            continue
        if pod.status.phase == "Pending":
            unready.append(pod.name)
        elif sample is None:
            missing.append(pod.name)
        elif cpu and _starting(pod, sample, now):
            unready.append(pod.name)
        else:
            used[pod.name] = sample.value
    if not used:
        raise MetricUnavailableError("did not receive metrics for targeted pods (pods might be unready)")
    ratio, current_value = goal.compare(used)
    idle = unready if ratio > 1 else []
    if not idle and not missing:
        return Proposal(current if tolerance.covers(ratio) else math.ceil(ratio * len(used)), current_value)
    if ratio != 1:
        used |= {pod: goal.full(pod) if ratio < 1 else 0 for pod in missing}
    used |= dict.fromkeys(idle, 0)
    again, _ = goal.compare(used)
    desired = math.ceil(again * len(used))
    # Missing data may dampen a change but must not reverse it.
    turned = (ratio - 1) * (again - 1) < 0 or (again - 1) * (desired - current) < 0
    return Proposal(current if turned or tolerance.covers(again) else desired, current_value)


def _starting(pod: Pod, sample: Sample, now: datetime) -> bool:
    """Whether a pod's CPU usage may still reflect startup."""
    ready, started = pod.condition("Ready"), pod.status.start_time
    if ready is None or started is None or ready.last_transition_time is None:
        return True
    if started + _STARTING > now:
        return ready.status == "False" or sample.at < ready.last_transition_time + sample.window
    return ready.status == "False" and started + _NEVER_READY > ready.last_transition_time


def replicas_for_value(current: int, value: int, target: int, ready: int, tolerance: Tolerance) -> Proposal:
    """The recommendation for a Value target, given `ready` pods."""
    ratio, current_value = value / target, {"value": format_quantity(value)}
    if not current:
        return Proposal(math.ceil(ratio), current_value)
    return Proposal(current if tolerance.covers(ratio) else math.ceil(ratio * ready), current_value)


def replicas_for_average_value(present: int, value: int, target: int, tolerance: Tolerance) -> Proposal:
    """The recommendation for an AverageValue target, given `present` pods."""
    current_value = {"averageValue": format_quantity(math.ceil(value / max(1, present)))}
    within_tolerance = present > 0 and tolerance.covers(value / (target * present))
    return Proposal(present if within_tolerance else math.ceil(value / target), current_value)


def tolerance_of(behavior: Mapping[str, Any] | None) -> Tolerance:
    """The tolerance of each direction."""
    rules = behavior or {}
    configured = ((rules.get(direction) or {}).get("tolerance") for direction in ("scaleDown", "scaleUp"))
    return Tolerance(*(0.1 if value is None else float(of(value)) for value in configured))
