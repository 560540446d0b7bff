"""The core group's ResourceQuotas and LimitRanges."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api import quantity
from kybern.api.field_errors import IMMUTABLE, forbidden, invalid, not_supported, required
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import containers
from kybern.api.printers.base import AGE, NAME, Cell, Column, table
from kybern.api.syntax import names
from kybern.document import Document

_SCOPES = frozenset({
    "Terminating", "NotTerminating", "BestEffort", "NotBestEffort", "PriorityClass", "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
})  # fmt: skip
_OPPOSITES = (("Terminating", "NotTerminating"), ("BestEffort", "NotBestEffort"))


_COMPUTE = frozenset(f"{kind}{name}" for kind in ("", "requests.", "limits.") for name in ("cpu", "memory"))
_COUNTED = frozenset({
    "pods", "services", "services.nodeports", "services.loadbalancers", "replicationcontrollers", "resourcequotas",
    "secrets", "configmaps", "persistentvolumeclaims",
})  # fmt: skip
_STANDARD = frozenset({
    *_COMPUTE, *_COUNTED, "requests.storage", "ephemeral-storage", "requests.ephemeral-storage",
    "limits.ephemeral-storage",
})  # fmt: skip
# Of the standard resources, those that a quota with a scope can limit, if not the compute resources and pods.
_SCOPED = {"BestEffort": {"pods"}, "VolumeAttributesClass": {"persistentvolumeclaims", "requests.storage"}}


def _amounts(amounts: Mapping[str, Any], path: str, out: Causes) -> None:
    for name, amount in amounts.items():
        out += [invalid(f"{path}[{name}]", name, w) for w in names.qualified(name)]
        if quantity.of(amount) < 0:
            out.append(invalid(f"{path}[{name}]", amount, "must be greater than or equal to 0"))


def _quota_status(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    # The controller copies the names of the spec, which has rules of its own, or predates them.
    known = {*((old.get("spec") or {}).get("hard") or ()), *_STANDARD}
    for field in ("hard", "used"):
        amounts = (new.get("status") or {}).get(field) or {}
        _amounts(amounts, f"status.{field}", out)
        unknown = (name for name in amounts if name not in known and "/" not in name and "hugepages-" not in name)
        out += [invalid(f"status.{field}[{name}]", name, "must be a standard resource for quota") for name in unknown]


def _scoped_resources(spec: Mapping[str, Any], out: Causes) -> None:
    scopes = [("spec.scopes", scope) for scope in spec.get("scopes") or ()]
    for index, expression in enumerate((spec.get("scopeSelector") or {}).get("matchExpressions") or ()):
        path, scope = f"spec.scopeSelector.matchExpressions[{index}]", expression.get("scopeName")
        scopes.append((path, scope))
        if scope in _SCOPES - {"PriorityClass", "VolumeAttributesClass"} and expression.get("operator") != "Exists":
            out.append(invalid(f"{path}.operator", expression.get("operator"), f"must be 'Exists' for {scope}"))
    for path, scope in scopes:
        allowed = _SCOPED.get(scope, {"pods", *_COMPUTE})
        if scope in _SCOPES and _STANDARD.intersection(spec.get("hard") or ()) - allowed:
            out.append(invalid(path, scope, "unsupported scope applied to resource"))


def _quota(document: Mapping[str, Any], out: Causes) -> None:
    spec = document.get("spec") or {}
    _amounts(spec.get("hard") or {}, "spec.hard", out)
    _scoped_resources(spec, out)
    scopes = spec.get("scopes") or ()
    for index, scope in enumerate(scopes):
        if scope not in _SCOPES:
            out.append(not_supported(f"spec.scopes[{index}]", scope, _SCOPES))
    for first_scope, opposite in _OPPOSITES:
        if first_scope in scopes and opposite in scopes:
            out.append(invalid("spec.scopes", scopes, "conflicting scopes"))


def _same_scopes(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    now, then = ((d.get("spec") or {}).get("scopes") or [] for d in (new, old))
    if sorted(now) != sorted(then):
        out.append(invalid("spec.scopes", now, IMMUTABLE))


def _quota_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    status = obj.get("status") or {}
    hard, used = status.get("hard") or {}, status.get("used") or {}
    usages = [f"{name}: {used.get(name, '0')}/{hard[name]}" for name in sorted(hard)]
    limits = [text for text in usages if text.startswith("limits.")]
    return ", ".join(text for text in usages if text not in limits), ", ".join(limits)


RESOURCE_QUOTAS = Resource(
    "", "v1", "ResourceQuota", "resourcequotas", short_names=("quota",), status_isolated=True,
    delete_returns_object=True, subresources=(STATUS,),
    definition=Kind(
        validate=_quota, validate_change=_same_scopes, validate_status=_quota_status,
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
            containers.validate_amounts(item.get(field) or {}, f"{path}.{field}", out)
        if kind == "Pod":
            out += [
                forbidden(f"{path}.{f}", f"may not be specified when `type` is '{kind}'")
                for f in ("default", "defaultRequest")
                if item.get(f)
            ]
        _order(item, path, out)
        for name, ratio in (item.get("maxLimitRequestRatio") or {}).items():
            least, most = ((item.get(field) or {}).get(name) for field in ("min", "max"))
            if least is not None and most is not None and quantity.of(ratio) * quantity.of(least) > quantity.of(most):
                detail = f"ratio {ratio} is greater than max/min = {most}/{least}"
                out.append(invalid(f"{path}.maxLimitRequestRatio[{name}]", ratio, detail))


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
        printer=table(
            (NAME, Column("Created At", "date")), lambda obj, _: (obj["metadata"].get("creationTimestamp", ""),)
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (LIMIT_RANGES, RESOURCE_QUOTAS)
