"""Which taints of nodes pods tolerate."""

from __future__ import annotations

import re
from collections.abc import Iterable

from kybern.api.types import Taint, Toleration

_WHOLE = re.compile(r"0|-?[1-9][0-9]{0,18}")


def tolerates(toleration: Toleration, taint: Taint) -> bool:
    """Whether a toleration is for a taint."""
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
    there, bound = whole_number(taint.value), whole_number(toleration.value)
    if there is None or bound is None:
        return False
    return there > bound if toleration.operator == "Gt" else there < bound


def whole_number(text: str) -> int | None:
    """The number that `Gt` and `Lt` compare: decimal digits without leading zeros, 64 bits; None for other text."""
    if not _WHOLE.fullmatch(text):
        return None
    number = int(text)
    return number if -(2**63) <= number < 2**63 else None


def tolerated(taint: Taint, tolerations: Iterable[Toleration]) -> bool:
    """Whether one of the tolerations is for the taint."""
    return any(tolerates(t, taint) for t in tolerations)
