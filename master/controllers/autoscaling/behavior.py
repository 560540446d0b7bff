"""Applies stabilization windows, rate limits and bounds to a recommendation. Pure; times are in seconds.

Without `behavior`, Kubernetes' defaults apply: scale up immediately, adding 4 pods or doubling per 15 s, and scale down
to the highest recommendation of the last 5 minutes.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from kybern.document import Document

_UP: Document = {
    "stabilizationWindowSeconds": 0,
    "selectPolicy": "Max",
    "policies": [
        {"type": "Pods", "value": 4, "periodSeconds": 15}, {"type": "Percent", "value": 100, "periodSeconds": 15},
    ],
}  # fmt: skip
_DOWN: Document = {
    "stabilizationWindowSeconds": 300,
    "selectPolicy": "Max",
    "policies": [{"type": "Percent", "value": 100, "periodSeconds": 15}],
}
# The longest window and the longest period that the API takes.
_MEMORY = 3600.0


class ConditionReason(NamedTuple):
    """Reason and message of a condition."""

    reason: str
    message: str


_READY = ConditionReason("ReadyForNewScale", "recommended size matches current size")
_UP_STABILIZED = ConditionReason(
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
)
_DOWN_STABILIZED = ConditionReason(
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
)
_WITHIN = ConditionReason("DesiredWithinRange", "the desired count is within the acceptable range")
_TOO_FAST_UP = ConditionReason(
    "ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate"
)
_TOO_FAST_DOWN = ConditionReason(
    "ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate"
)
_TOO_MANY = ConditionReason("TooManyReplicas", "the desired replica count is more than the maximum replica count")
_TOO_FEW = ConditionReason("TooFewReplicas", "the desired replica count is less than the minimum replica count")


class TimestampedRecommendation(NamedTuple):
    """A number of replicas at a time."""

    at: float
    replicas: int


@dataclass
class ScaleHistory:
    """An autoscaler's past recommendations and scaling events."""

    wanted: list[TimestampedRecommendation] = field(default_factory=list)
    changes: list[TimestampedRecommendation] = field(default_factory=list)

    def note(self, moments: list[TimestampedRecommendation], replicas: int, now: float) -> None:
        """Append to one of the lists and drop expired entries."""
        moments[:] = [m for m in moments if now - m.at <= _MEMORY]
        moments.append(TimestampedRecommendation(now, replicas))


class ScaleDecision(NamedTuple):
    """The replicas to set, with the AbleToScale and ScalingLimited conditions."""

    replicas: int
    able: ConditionReason
    limited: bool
    limit: ConditionReason


def rules_of(behavior: Mapping[str, Any] | None) -> tuple[Document, Document]:
    """The scale-up and scale-down rules, with defaults filled in."""
    configured = behavior or {}
    up, down = configured.get("scaleUp") or {}, configured.get("scaleDown") or {}
    return {**_UP, **_set(up)}, {**_DOWN, **_set(down)}


def _set(rules: Mapping[str, Any]) -> Document:
    return {k: v for k, v in rules.items() if v is not None and v != []}


def decide(
    current: int,
    desired: int,
    min_replicas: int,
    max_replicas: int,
    behavior: Mapping[str, Any] | None,
    past: ScaleHistory,
    now: float,
) -> ScaleDecision:
    """The replicas to set when the metrics ask for `desired`; `current` is within the bounds."""
    up, down = rules_of(behavior)
    steady = _stabilize(current, desired, past.wanted, up, down, now)
    able = _READY if steady == desired else _UP_STABILIZED if desired >= current else _DOWN_STABILIZED
    if steady > current:
        fastest = max(current, _limit(current, up, past.changes, now, up=True))
        allowed, limit_reason = (fastest, _TOO_FAST_UP) if max_replicas > fastest else (max_replicas, _TOO_MANY)
        replicas = min(steady, allowed)
    elif steady < current:
        fastest = min(current, _limit(current, down, past.changes, now, up=False))
        allowed, limit_reason = (fastest, _TOO_FAST_DOWN) if min_replicas < fastest else (min_replicas, _TOO_FEW)
        replicas = max(steady, allowed)
    else:
        replicas, limit_reason = steady, _WITHIN
    limited = replicas != steady
    return ScaleDecision(replicas, able, limited, limit_reason if limited else _WITHIN)


def _stabilize(
    current: int,
    desired: int,
    before: Sequence[TimestampedRecommendation],
    up: Mapping[str, Any],
    down: Mapping[str, Any],
    now: float,
) -> int:
    """Clamp the current count between the lowest and highest recommendations in the windows."""
    lowest = min([desired, *(m.replicas for m in before if now - m.at < up["stabilizationWindowSeconds"])])
    highest = max([desired, *(m.replicas for m in before if now - m.at < down["stabilizationWindowSeconds"])])
    return min(max(current, lowest), highest)


def _limit(
    current: int, rules: Mapping[str, Any], changes: Sequence[TimestampedRecommendation], now: float, *, up: bool
) -> int:
    """How far the policies let the replicas go now, in one direction."""
    if rules["selectPolicy"] == "Disabled":
        return current
    limits: list[int] = []
    for policy in rules["policies"]:
        start = current - sum(c.replicas for c in changes if now - c.at < policy["periodSeconds"])
        if policy["type"] == "Pods":
            limits.append(start + policy["value"] if up else start - policy["value"])
        elif up:
            # Round up, so that at least one pod can be added.
            limits.append(math.ceil(start * (100 + policy["value"]) / 100))
        else:
            limits.append(int(start * (100 - policy["value"]) / 100))
    # `Max` is the largest change, `Min` the smallest.
    return max(limits) if up == (rules["selectPolicy"] == "Max") else min(limits)
