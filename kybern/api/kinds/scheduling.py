"""The groups `scheduling.k8s.io` and `node.k8s.io`: priority classes, pod groups and runtime classes."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.field_errors import IMMUTABLE, forbidden, invalid, one_of, required
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import containers
from kybern.api.printers.base import AGE, NAME, Cell, Column, flag, number, table
from kybern.api.syntax import names
from kybern.document import Document

# Higher values belong to the classes of the system.
_MAX_USER_PRIORITY = 1_000_000_000
_SYSTEM = {"system-node-critical": 2_000_001_000, "system-cluster-critical": 2_000_000_000}
_PREEMPTION = frozenset({"PreemptLowerPriority", "Never"})


def _default_preemption(document: Document) -> None:
    document.setdefault("preemptionPolicy", "PreemptLowerPriority")
    document.setdefault("value", 0)


def _priority_class(document: Mapping[str, Any], out: Causes) -> None:
    name, value = (document.get("metadata") or {}).get("name") or "", document.get("value") or 0
    if name.startswith("system-"):
        if _SYSTEM.get(name) != value:
            detail = "priority class names with 'system-' prefix are reserved for system use only"
            out.append(forbidden("metadata.name", detail))
    elif value > _MAX_USER_PRIORITY:
        detail = f"maximum allowed value of a user defined priority is {_MAX_USER_PRIORITY}"
        out.append(forbidden("value", detail))
    one_of("preemptionPolicy", document.get("preemptionPolicy"), _PREEMPTION, out)


def _same(*fields: str) -> Any:
    def check(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
        out += [invalid(f, new.get(f), IMMUTABLE) for f in fields if new.get(f) != old.get(f)]

    return check


def _priority_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    return obj.get("value", 0), bool(obj.get("globalDefault")), obj.get("preemptionPolicy", "")


PRIORITY_CLASSES = Resource(
    "scheduling.k8s.io", "v1", "PriorityClass", "priorityclasses", namespaced=False, short_names=("pc",),
    has_generation=True,
    definition=Kind(
        default=_default_preemption, validate=_priority_class, validate_change=_same("value", "preemptionPolicy"),
        printer=table(
            (NAME, number("Value"), flag("Global-Default"), AGE, Column("PreemptionPolicy")), _priority_row
        ),
    ),
)  # fmt: skip


def _runtime_class(document: Mapping[str, Any], out: Causes) -> None:
    handler = document.get("handler") or ""
    if not handler:
        out.append(required("handler"))
    else:
        out += [invalid("handler", handler, w) for w in names.label(handler)]
    containers.validate_amounts((document.get("overhead") or {}).get("podFixed") or {}, "overhead.podFixed", out)


RUNTIME_CLASSES = Resource(
    "node.k8s.io", "v1", "RuntimeClass", "runtimeclasses", namespaced=False,
    definition=Kind(
        validate=_runtime_class, validate_change=_same("handler"), create_on_update=True,
        printer=table((NAME, Column("Handler"), AGE), lambda obj, _: (obj.get("handler", ""),)),
    ),
)  # fmt: skip


def _pod_group(document: Mapping[str, Any], out: Causes) -> None:
    policy = (document.get("spec") or {}).get("schedulingPolicy") or {}
    if ("gang" in policy) == ("basic" in policy):
        out.append(required("spec.schedulingPolicy", "must be one of `basic` and `gang`"))
    elif "gang" in policy and ((policy["gang"] or {}).get("minCount") or 0) < 1:
        count = (policy["gang"] or {}).get("minCount")
        out.append(invalid("spec.schedulingPolicy.gang.minCount", count, "must be greater than zero"))


def _pod_group_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    gang = ((obj.get("spec") or {}).get("schedulingPolicy") or {}).get("gang") or {}
    return "Gang" if gang else "Basic", gang.get("minCount", 0)


POD_GROUPS = Resource(
    "scheduling.k8s.io", "v1beta1", "PodGroup", "podgroups", status_isolated=True, has_generation=True,
    subresources=(STATUS,),
    definition=Kind(
        validate=_pod_group, status_metadata=(),
        printer=table((NAME, Column("Policy"), number("Min-Count"), AGE), _pod_group_row),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (PRIORITY_CLASSES, RUNTIME_CLASSES, POD_GROUPS)
