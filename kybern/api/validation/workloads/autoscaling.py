"""Rules for HorizontalPodAutoscalers: bounds, metrics and their targets, behavior."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api import quantity
from kybern.api.errors import Cause
from kybern.api.field_errors import forbidden, in_range, invalid, non_negative, one_of, required

Causes = list[Cause]

_TARGETS = frozenset({"Utilization", "Value", "AverageValue"})
# What the target of each type of metric may be.
_GOALS = {
    "Resource": ("averageUtilization", "averageValue"),
    "ContainerResource": ("averageUtilization", "averageValue"),
    "Pods": ("averageValue",),
    "Object": ("value", "averageValue"),
    "External": ("value", "averageValue"),
}
_WITHOUT_PODS = ("Object", "External")
_MAX_WINDOW_SECONDS = 3600
_MAX_PERIOD_SECONDS = 1800


def autoscaler(document: Mapping[str, Any], out: Causes) -> None:
    """A HorizontalPodAutoscaler."""
    spec = document.get("spec") or {}
    min_replicas, max_replicas = spec.get("minReplicas", 1), spec.get("maxReplicas", 0)
    non_negative("spec.minReplicas", min_replicas, out)
    if max_replicas < 1:
        out.append(invalid("spec.maxReplicas", max_replicas, "must be greater than 0"))
    if max_replicas < min_replicas:
        out.append(invalid("spec.maxReplicas", max_replicas, "must be greater than or equal to `minReplicas`"))
    _needs(spec.get("scaleTargetRef"), "spec.scaleTargetRef", ("kind", "name"), out)
    metrics = spec.get("metrics") or ()
    for index, metric in enumerate(metrics):
        _metric(metric, f"spec.metrics[{index}]", out)
    if min_replicas == 0 and not any(m.get("type") in _WITHOUT_PODS for m in metrics):
        # Per-pod metrics cannot scale a workload up from zero.
        detail = "must specify at least one Object or External metric to support scaling to zero replicas"
        out.append(forbidden("spec.metrics", detail))
    for direction in ("scaleUp", "scaleDown"):
        rules = (spec.get("behavior") or {}).get(direction)
        if rules is not None:
            _rules(rules, f"spec.behavior.{direction}", out)


def _needs(value: Mapping[str, Any] | None, path: str, fields: tuple[str, ...], out: Causes) -> None:
    out += [required(f"{path}.{field}") for field in fields if not (value or {}).get(field)]


def _metric(metric: Mapping[str, Any], path: str, out: Causes) -> None:
    kind = metric.get("type")
    one_of(f"{path}.type", kind, frozenset(_GOALS), out)
    if kind not in _GOALS:
        return
    field = kind[0].lower() + kind[1:]
    source, path = metric.get(field), f"{path}.{field}"
    if not source:
        out.append(required(path, "must populate information for the given metric source"))
        return
    if kind in ("Resource", "ContainerResource"):
        _needs(source, path, ("name", "container") if kind == "ContainerResource" else ("name",), out)
    else:
        _needs(source.get("metric"), f"{path}.metric", ("name",), out)
    if kind == "Object":
        _needs(source.get("describedObject"), f"{path}.describedObject", ("kind", "name"), out)
    _target(source.get("target") or {}, f"{path}.target", _GOALS[kind], out)


def _target(target: Mapping[str, Any], path: str, goals: tuple[str, ...], out: Causes) -> None:
    one_of(f"{path}.type", target.get("type"), _TARGETS, out)
    present = [goal for goal in goals if target.get(goal) is not None]
    if not present:
        out.append(required(path, f"must set {' or '.join(goals)}"))
    elif len(present) > 1 and not path.endswith(".object.target"):
        out.append(forbidden(f"{path}.{present[1]}", f"may not be set together with {present[0]}"))
    for goal in present:
        try:
            if quantity.of(target[goal]) > 0:
                continue
        except ValueError:
            # The schema's rule for quantities says so.
            continue
        out.append(invalid(f"{path}.{goal}", target[goal], "must be greater than 0"))


def _rules(rules: Mapping[str, Any], path: str, out: Causes) -> None:
    in_range(
        f"{path}.stabilizationWindowSeconds", rules.get("stabilizationWindowSeconds") or 0, 0, _MAX_WINDOW_SECONDS, out
    )
    one_of(f"{path}.selectPolicy", rules.get("selectPolicy"), frozenset({"Max", "Min", "Disabled"}), out, needed=False)
    try:
        if quantity.of(rules.get("tolerance")) < 0:
            out.append(invalid(f"{path}.tolerance", rules["tolerance"], "must be greater than or equal to 0"))
    except ValueError as error:
        out.append(invalid(f"{path}.tolerance", rules["tolerance"], str(error)))
    for index, policy in enumerate(rules.get("policies") or ()):
        where = f"{path}.policies[{index}]"
        one_of(f"{where}.type", policy.get("type"), frozenset({"Pods", "Percent"}), out)
        if (policy.get("value") or 0) <= 0:
            out.append(invalid(f"{where}.value", policy.get("value") or 0, "must be greater than 0"))
        in_range(f"{where}.periodSeconds", policy.get("periodSeconds") or 0, 1, _MAX_PERIOD_SECONDS, out)
