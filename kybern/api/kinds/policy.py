"""The group `policy`: PodDisruptionBudgets."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.field_errors import invalid, non_negative, one_of
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import apps, selectors, status
from kybern.api.printers.base import AGE, NAME, Cell, Column, number, table
from kybern.api.syntax import names
from kybern.document import Document

_UNHEALTHY = frozenset({"IfHealthyBudget", "AlwaysAllow"})
_COUNTS = ("currentHealthy", "desiredHealthy", "disruptionsAllowed", "expectedPods")


def _budget(document: Mapping[str, Any], out: Causes) -> None:
    spec = document.get("spec") or {}
    if "minAvailable" in spec and "maxUnavailable" in spec:
        out.append(invalid("spec", dict(spec), "minAvailable and maxUnavailable cannot be both set"))
    for field in ("minAvailable", "maxUnavailable"):
        if field in spec:
            apps.number_or_percent(spec[field], f"spec.{field}", out)
    one_of("spec.unhealthyPodEvictionPolicy", spec.get("unhealthyPodEvictionPolicy"), _UNHEALTHY, out, needed=False)
    selectors.validate(spec.get("selector"), "spec.selector", out)


def _status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    for field in _COUNTS:
        non_negative(f"status.{field}", (new.get("status") or {}).get(field), out)
    status.standard_conditions(new, old, out)


def _row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    allowed = (obj.get("status") or {}).get("disruptionsAllowed", 0)
    return str(spec.get("minAvailable", "N/A")), str(spec.get("maxUnavailable", "N/A")), allowed


def _first_status(_: Mapping[str, Any]) -> Document:
    return dict.fromkeys(_COUNTS, 0)


POD_DISRUPTION_BUDGETS = Resource(
    "policy", "v1", "PodDisruptionBudget", "poddisruptionbudgets", short_names=("pdb",), status_isolated=True,
    has_generation=True, subresources=(STATUS,),
    definition=Kind(
        name=names.path_segment, validate=_budget, validate_status=_status, first_status=_first_status,
        printer=table(
            (NAME, Column("Min Available"), Column("Max Unavailable"), number("Allowed Disruptions"), AGE), _row
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (POD_DISRUPTION_BUDGETS,)
