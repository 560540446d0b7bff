"""The group `flowcontrol.apiserver.k8s.io`: priority and fairness of requests."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.field_errors import in_range, invalid, one_of, required
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import status
from kybern.api.printers.base import AGE, NAME, NONE, Cell, Column, table
from kybern.document import Document

_GROUP = "flowcontrol.apiserver.k8s.io"
_TYPES = frozenset({"Limited", "Exempt"})


def _default_schema(document: Document) -> None:
    spec = document.setdefault("spec", {})
    # Go clients write 0 for what they have not set.
    spec["matchingPrecedence"] = spec.get("matchingPrecedence") or 1000


def _schema(document: Mapping[str, Any], out: Causes) -> None:
    spec = document.get("spec") or {}
    in_range("spec.matchingPrecedence", spec.get("matchingPrecedence", 0), 1, 10000, out)
    if spec.get("matchingPrecedence") == 1 and document["metadata"].get("name") != "exempt":
        out.append(
            invalid("spec.matchingPrecedence", 1, "only the schema named 'exempt' may have matchingPrecedence 1")
        )
    if not (spec.get("priorityLevelConfiguration") or {}).get("name"):
        out.append(required("spec.priorityLevelConfiguration.name", "must reference a priority level"))


def _schema_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    conditions = (obj.get("status") or {}).get("conditions") or ()
    missing = next((c.get("status", "?") for c in conditions if c.get("type") == "Dangling"), "?")
    level = (spec.get("priorityLevelConfiguration") or {}).get("name", "")
    return level, spec.get("matchingPrecedence", 0), (spec.get("distinguisherMethod") or {}).get("type", NONE), missing


FLOW_SCHEMAS = Resource(
    _GROUP, "v1", "FlowSchema", "flowschemas", namespaced=False, status_isolated=True, has_generation=True,
    subresources=(STATUS,),
    definition=Kind(
        default=_default_schema, validate=_schema, validate_status=status.flow_control, status_metadata=(),
        printer=table(
            (
                NAME, Column("PriorityLevel"), Column("MatchingPrecedence"), Column("DistinguisherMethod"), AGE,
                Column("MissingPL"),
            ),
            _schema_row,
        ),
    ),
)  # fmt: skip


def _default_level(document: Document) -> None:
    spec = document.setdefault("spec", {})
    if spec.get("type") == "Limited":
        limited = spec.setdefault("limited", {})
        limited.setdefault("nominalConcurrencyShares", 30)
        limited.setdefault("lendablePercent", 0)
        queuing = limited.setdefault("limitResponse", {"type": "Reject"}).get("queuing")
        if queuing is not None:
            for field, default in (("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)):
                queuing[field] = queuing.get(field) or default
    elif spec.get("type") == "Exempt":
        exempt = spec.setdefault("exempt", {})
        exempt.setdefault("nominalConcurrencyShares", 0)
        exempt.setdefault("lendablePercent", 0)


def _level(document: Mapping[str, Any], out: Causes) -> None:
    one_of("spec.type", (document.get("spec") or {}).get("type"), _TYPES, out)


def _level_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    limited = spec.get("limited") or spec.get("exempt") or {}
    queuing = (limited.get("limitResponse") or {}).get("queuing") or {}
    counts = (queuing.get(k, NONE) for k in ("queues", "handSize", "queueLengthLimit"))
    return spec.get("type", ""), limited.get("nominalConcurrencyShares", NONE), *counts


PRIORITY_LEVELS = Resource(
    _GROUP, "v1", "PriorityLevelConfiguration", "prioritylevelconfigurations", namespaced=False, status_isolated=True,
    has_generation=True, subresources=(STATUS,),
    definition=Kind(
        default=_default_level, validate=_level, validate_status=status.flow_control, status_metadata=(),
        printer=table(
            (
                NAME, Column("Type"), Column("NominalConcurrencyShares"), Column("Queues"), Column("HandSize"),
                Column("QueueLengthLimit"), AGE,
            ),
            _level_row,
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (FLOW_SCHEMAS, PRIORITY_LEVELS)
