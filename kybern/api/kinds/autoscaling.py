"""The group `autoscaling`: HorizontalPodAutoscalers. Version 2 is stored; version 1 only supports CPU."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

import msgspec

from kybern.api.kind import STATUS, Kind, Resource
from kybern.api.kinds.conversion import FunctionConversion
from kybern.api.kinds.validators import autoscaling as validation
from kybern.api.kinds.validators import status as statuses
from kybern.api.printers.base import AGE, NAME, NONE, UNKNOWN, UNSET, Cell, Column, table
from kybern.document import Document

# Annotations that preserve version 2's metrics and behavior in a version 1 object.
_METRICS = "autoscaling.alpha.kubernetes.io/metrics"
_BEHAVIOR = "autoscaling.alpha.kubernetes.io/behavior"
# Read-only annotations with the rest of the status.
_STATUS_ANNOTATIONS = {
    "autoscaling.alpha.kubernetes.io/conditions": "conditions",
    "autoscaling.alpha.kubernetes.io/current-metrics": "currentMetrics",
}


def _cpu(percent: int) -> Document:
    target = {"type": "Utilization", "averageUtilization": percent}
    return {"type": "Resource", "resource": {"name": "cpu", "target": target}}


def _default(document: Document) -> None:
    spec = document.setdefault("spec", {})
    spec.setdefault("minReplicas", 1)
    if not spec.get("metrics"):
        spec["metrics"] = [_cpu(80)]
    behavior = spec.get("behavior")
    if behavior is None:
        return
    up, down = behavior.setdefault("scaleUp", {}), behavior.setdefault("scaleDown", {})
    up.setdefault("stabilizationWindowSeconds", 0)
    if not up.get("policies"):
        up["policies"] = [
            {"type": "Pods", "value": 4, "periodSeconds": 15}, {"type": "Percent", "value": 100, "periodSeconds": 15},
        ]  # fmt: skip
    if not down.get("policies"):
        down["policies"] = [{"type": "Percent", "value": 100, "periodSeconds": 15}]
    for rules in (up, down):
        rules.setdefault("selectPolicy", "Max")


def _targets(obj: Mapping[str, Any]) -> str:
    present = (obj.get("status") or {}).get("currentMetrics") or ()
    targets = []
    for index, metric in enumerate((obj.get("spec") or {}).get("metrics") or ()):
        kind = metric.get("type", "")
        field = kind[:1].lower() + kind[1:]
        source = metric.get(field) or {}
        now = ((present[index].get(field) or {}).get("current") or {}) if index < len(present) else {}
        goal = source.get("target") or {}
        name = f"{source['name']}: " if source.get("name") else ""
        if goal.get("averageUtilization") is not None:
            used = f"{now['averageUtilization']}%" if "averageUtilization" in now else UNKNOWN
            targets.append(f"{name}{used}/{goal['averageUtilization']}%")
        else:
            key = "averageValue" if "averageValue" in goal else "value"
            average = " (avg)" if key == "averageValue" and field != "resource" else ""
            targets.append(f"{name}{now.get(key, UNKNOWN)}/{goal.get(key, '')}{average}")
    if len(targets) > 2:
        return f"{', '.join(targets[:2])} + {len(targets) - 2} more..."
    return ", ".join(targets) or NONE


def _row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    reference = spec.get("scaleTargetRef") or {}
    counts = str(spec.get("minReplicas", UNSET)), spec.get("maxReplicas", 0)
    current = (obj.get("status") or {}).get("currentReplicas", 0)
    return f"{reference.get('kind', '')}/{reference.get('name', '')}", _targets(obj), *counts, current


HORIZONTAL_POD_AUTOSCALERS = Resource(
    "autoscaling", "v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", short_names=("hpa",),
    categories=("all",), status_isolated=True, subresources=(STATUS,),
    definition=Kind(
        default=_default, validate=validation.autoscaler, validate_status=statuses.autoscaler,
        first_status=lambda _: {"currentReplicas": 0, "desiredReplicas": 0, "currentMetrics": None},
        printer=table(
            (
                NAME, Column("Reference"), Column("Targets"), Column("MinPods"), Column("MaxPods"), Column("Replicas"),
                AGE,
            ),
            _row,
        ),
    ),
)  # fmt: skip


def _is_cpu(metric: Mapping[str, Any]) -> bool:
    resource = metric.get("resource") or {}
    return metric.get("type") == "Resource" and resource.get("name") == "cpu" and "averageUtilization" in (
        resource.get("target") or {}
    )  # fmt: skip


def _from_v1(document: Document) -> Document:
    spec, metadata = document.get("spec") or {}, document.setdefault("metadata", {})
    annotations = metadata.get("annotations") or {}
    metrics = _read(annotations.pop(_METRICS, ""), list)
    behavior = _read(annotations.pop(_BEHAVIOR, ""), dict)
    for key in _STATUS_ANNOTATIONS:
        annotations.pop(key, None)
    if not annotations:
        metadata.pop("annotations", None)
    percent = spec.pop("targetCPUUtilizationPercentage", None)
    if percent is not None:
        metrics = [_cpu(percent), *metrics]
    if metrics:
        spec["metrics"] = metrics
    if behavior:
        spec["behavior"] = behavior
    status = document.get("status")
    if status:
        used = status.pop("currentCPUUtilizationPercentage", None)
        if used is not None:
            current = {"name": "cpu", "current": {"averageUtilization": used}}
            status["currentMetrics"] = [{"type": "Resource", "resource": current}]
    return document


def _read(text: str, kind: type[list[Document]] | type[Document]) -> Any:
    """The decoded value of an annotation; empty if it is malformed."""
    try:
        value = msgspec.json.decode(text) if text else None
    except msgspec.DecodeError:
        value = None
    return value if isinstance(value, kind) else kind()


def _to_v1(document: Document) -> Document:
    spec = document.get("spec") or {}
    metrics = spec.pop("metrics", None) or []
    first = next((m for m in metrics if _is_cpu(m)), None)
    other_metrics = [m for m in metrics if m is not first]
    behavior = spec.pop("behavior", None)
    if first is not None:
        spec["targetCPUUtilizationPercentage"] = first["resource"]["target"]["averageUtilization"]
    autoscaler_status = document.get("status") or {}
    for key, value in (
        (_METRICS, other_metrics),
        (_BEHAVIOR, behavior),
        *((k, autoscaler_status.get(f)) for k, f in _STATUS_ANNOTATIONS.items()),
    ):
        if value:
            annotations = document["metadata"].setdefault("annotations", {})
            annotations[key] = msgspec.json.encode(value).decode()
    status = document.get("status")
    if status:
        status.pop("conditions", None)
        for metric in status.pop("currentMetrics", None) or ():
            used = ((metric.get("resource") or {}).get("current") or {}).get("averageUtilization")
            if (metric.get("resource") or {}).get("name") == "cpu" and used is not None:
                status["currentCPUUtilizationPercentage"] = used
    return document


_V1 = Resource(
    "autoscaling", "v1", "HorizontalPodAutoscaler", "horizontalpodautoscalers", short_names=("hpa",),
    categories=("all",), status_isolated=True, subresources=(STATUS,),
    definition=HORIZONTAL_POD_AUTOSCALERS.definition,
    conversion=FunctionConversion(
        HORIZONTAL_POD_AUTOSCALERS, ("autoscaling/v1", "HorizontalPodAutoscaler"), _from_v1, _to_v1
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (HORIZONTAL_POD_AUTOSCALERS, _V1)
