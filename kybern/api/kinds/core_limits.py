"""The core group's ResourceQuotas and LimitRanges."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api import names, quantity
from kybern.api.kinds.kind import STATUS, Causes, Document, Kind, Resource
from kybern.api.printers.base import AGE, NAME, Cell, Column, table
from kybern.api.validation.containers import validate_amounts
from kybern.api.validation.field import IMMUTABLE, forbidden, invalid, not_supported, required

_SCOPES = frozenset({
    "Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "PriorityClass", "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
})  # fmt: skip
_OPPOSITES = (("Terminating", "NotTerminating"), ("BestEffort", "NotBestEffort"))


def _quota(document: Mapping[str, Any], out: Causes) -> None:
    spec = document.get("spec") or {}
    for name, amount in (spec.get("hard") or {}).items():
        out += [invalid(f"spec.hard[{name}]", name, w) for w in names.qualified(name)]
        if quantity.of(amount) < 0:
            out.append(invalid(f"spec.hard[{name}]", amount, "must be greater than or equal to 0"))
    scopes = spec.get("scopes") or ()
    for index, scope in enumerate(scopes):
        if scope not in _SCOPES:
            out.append(not_supported(f"spec.scopes[{index}]", scope, _SCOPES))
    for one, other in _OPPOSITES:
        if one in scopes and other in scopes:
            out.append(invalid("spec.scopes", scopes, "conflicting scopes"))


def _same_scopes(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    now, then = ((d.get("spec") or {}).get("scopes") or [] for d in (new, old))
    if sorted(now) != sorted(then):
        out.append(invalid("spec.scopes", now, IMMUTABLE))


def _quota_row(it: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    found = it.get("status") or {}
    hard, used = found.get("hard") or {}, found.get("used") or {}
    shown = [f"{name}: {used.get(name, '0')}/{hard[name]}" for name in sorted(hard)]
    limits = [text for text in shown if text.startswith("limits.")]
    return ", ".join(text for text in shown if text not in limits), ", ".join(limits)


RESOURCE_QUOTAS = Resource(
    "", "v1", "ResourceQuota", "resourcequotas", short_names=("quota",), status_isolated=True,
    delete_returns_object=True, subresources=(STATUS,),
    definition=Kind(
        validate=_quota, validate_change=_same_scopes,
        printer=table((NAME, Column("Request"), Column("Limit"), AGE), _quota_row),
    ),
)  # fmt: skip


def _default_limits(document: Document) -> None:
    """The default limit falls back to the maximum; the default request to that limit, then to the minimum."""
    for item in (document.get("spec") or {}).get("limits") or ():
        if item.get("type") != "Container":
            continue
        limits = {**(item.get("max") or {}), **(item.get("default") or {})}
        requests = {**(item.get("min") or {}), **limits, **(item.get("defaultRequest") or {})}
        if limits:
            item["default"] = limits
        if requests:
            item["defaultRequest"] = requests


_AMOUNTS = ("min", "defaultRequest", "default", "max")


def _limit_range(document: Mapping[str, Any], out: Causes) -> None:
    seen: set[str] = set()
    for index, item in enumerate((document.get("spec") or {}).get("limits") or ()):
        path, kind = f"spec.limits[{index}]", item.get("type") or ""
        if not kind:
            out.append(required(f"{path}.type"))
        elif kind in seen:
            out.append(invalid(f"{path}.type", kind, "may only be specified once"))
        elif "/" in kind:
            out += [invalid(f"{path}.type", kind, w) for w in names.qualified(kind)]
        seen.add(kind)
        for field in _AMOUNTS:
            validate_amounts(item.get(field) or {}, f"{path}.{field}", out)
        if kind == "Pod":
            out += [
                forbidden(f"{path}.{f}", f"may not be specified when `type` is '{kind}'")
                for f in ("default", "defaultRequest")
                if item.get(f)
            ]
        _order(item, path, out)


def _order(item: Mapping[str, Any], path: str, out: Causes) -> None:
    """The minimum, the defaults and the maximum must be in ascending order."""
    for at, low in enumerate(_AMOUNTS):
        for high in _AMOUNTS[at + 1 :]:
            for name, value in (item.get(low) or {}).items():
                above = (item.get(high) or {}).get(name)
                if above is not None and quantity.of(value) > quantity.of(above):
                    detail = f"{low} value {value} is greater than {high} value {above}"
                    out.append(invalid(f"{path}.{low}[{name}]", value, detail))


LIMIT_RANGES = Resource(
    "", "v1", "LimitRange", "limitranges", short_names=("limits",),
    definition=Kind(
        default=_default_limits, validate=_limit_range, create_on_update=True,
        printer=table((NAME, Column("Created At")), lambda it, _: (it["metadata"].get("creationTimestamp", ""),)),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (LIMIT_RANGES, RESOURCE_QUOTAS)
