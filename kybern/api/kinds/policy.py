"""The group `policy`: PodDisruptionBudgets."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.kinds.kind import STATUS, Causes, Document, Kind, Resource
from kybern.api.printers.base import AGE, NAME, Cell, Column, number, table
from kybern.api.validation import selectors
from kybern.api.validation.field import invalid, one_of
from kybern.api.validation.workloads import number_or_percent

_UNHEALTHY = frozenset({"IfHealthyBudget", "AlwaysAllow"})
_COUNTS = ("currentHealthy", "desiredHealthy", "disruptionsAllowed", "expectedPods")


def _budget(document: Mapping[str, Any], out: Causes) -> None:
    spec = document.get("spec") or {}
    if "minAvailable" in spec and "maxUnavailable" in spec:
        out.append(invalid("spec", dict(spec), "minAvailable and maxUnavailable cannot be both set"))
    for field in ("minAvailable", "maxUnavailable"):
        if field in spec:
            number_or_percent(spec[field], f"spec.{field}", out)
    one_of("spec.unhealthyPodEvictionPolicy", spec.get("unhealthyPodEvictionPolicy"), _UNHEALTHY, out, needed=False)
    selectors.validate(spec.get("selector"), "spec.selector", out)


def _row(it: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = it.get("spec") or {}
    allowed = (it.get("status") or {}).get("disruptionsAllowed", 0)
    return str(spec.get("minAvailable", "N/A")), str(spec.get("maxUnavailable", "N/A")), allowed


def _first_status(_: Mapping[str, Any]) -> Document:
    return dict.fromkeys(_COUNTS, 0)


POD_DISRUPTION_BUDGETS = Resource(
    "policy", "v1", "PodDisruptionBudget", "poddisruptionbudgets", short_names=("pdb",), status_isolated=True,
    has_generation=True, subresources=(STATUS,),
    definition=Kind(
        validate=_budget, first_status=_first_status,
        printer=table(
            (NAME, Column("Min Available"), Column("Max Unavailable"), number("Allowed Disruptions"), AGE), _row
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (POD_DISRUPTION_BUDGETS,)
