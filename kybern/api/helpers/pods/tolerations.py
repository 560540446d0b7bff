"""Decides which node taints a pod tolerates, and names the default tolerations."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kybern.api import wellknown
from kybern.api.types import Taint, Toleration

NOT_READY = wellknown.TAINT_NOT_READY
UNREACHABLE = wellknown.TAINT_UNREACHABLE
# Seconds for which pods tolerate these two taints unless they, or the configuration, say otherwise.
DEFAULT_SECONDS = 300
# A pod condition: True while a stateless replica on a failed node is being replaced, False just after the node is back.
FAILOVER_CONDITION = "kybern.io/Failover"
# The reason of the event that says why a pod on a failed node is not replaced early.
WAITING_EVENT = "WaitingForNode"

_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,18}")


def tolerates(toleration: Toleration, taint: Taint) -> bool:
    """Return whether a toleration matches a taint's effect, key and value."""
    if toleration.effect and toleration.effect != taint.effect:
        return False
    if toleration.key and toleration.key != taint.key:
        return False
    if toleration.operator == "Exists":
        return True
    if toleration.operator in ("Gt", "Lt"):
        return bool(toleration.key) and _compares(toleration, taint)
    return bool(toleration.key) and toleration.value == taint.value


def _compares(toleration: Toleration, taint: Taint) -> bool:
    """Compare the taint's value with the toleration's numerically; a non-numeric value never matches."""
    taint_value, bound = parse_integer(taint.value), parse_integer(toleration.value)
    if taint_value is None or bound is None:
        return False
    return taint_value > bound if toleration.operator == "Gt" else taint_value < bound


def parse_integer(text: str) -> int | None:
    """Parse the value of a `Gt` or `Lt` toleration, or return None unless it is a plain 64-bit decimal integer."""
    if not _INTEGER.fullmatch(text):
        return None
    number = int(text)
    return number if -(2**63) <= number < 2**63 else None


def tolerated(taint: Taint, tolerations: Iterable[Toleration]) -> bool:
    """Return whether a pod with these tolerations may be scheduled onto a node with the taint.

    A toleration of 0 seconds does not count: the pod would be evicted at once, and so would each of its replacements.
    """
    matching = [t.toleration_seconds for t in tolerations if tolerates(t, taint)]
    return bool(matching) and all(seconds is None or seconds > 0 for seconds in matching)
