"""The group `metrics.k8s.io`: current resource usage of nodes and pods, computed on request."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.kind import Kind, Resource
from kybern.api.printers.base import NAME, Cell, Column, table
from kybern.api.quantity import canonical, of
from kybern.api.schema.node import Schema, SchemaType
from kybern.document import Document

GROUP = "metrics.k8s.io"

_USAGE: Document = {
    "type": "object",
    "description": "Usage by resource: cpu in cores, memory (the working set) in bytes.",
    "additionalProperties": {"type": "string"},
}
_MEASURED: Document = {
    "timestamp": {"type": "string", "format": "date-time", "description": "When the usage was sampled."},
    "window": {"type": "string", "description": "The interval over which CPU usage is averaged."},
}
_CONTAINERS: Document = {
    "type": "array",
    "description": "The usage of each running container.",
    "items": {"type": "object", "properties": {"name": {"type": "string"}, "usage": _USAGE}},
}


def _schema() -> Schema:
    """These objects are never written, so the common fields are enough."""
    text = Schema(SchemaType.STRING)
    common_fields = {"apiVersion": text, "kind": text, "metadata": Schema(SchemaType.OBJECT, preserve_unknown=True)}
    return Schema(SchemaType.OBJECT, properties=common_fields, preserve_unknown=True)


def _published(use: Document) -> Document:
    return {"type": "object", "required": ["timestamp", "window", *use], "properties": {**_MEASURED, **use}}


def _sum(usages: list[Mapping[str, str]], resource: str) -> str:
    total = sum(of(usage.get(resource)) for usage in usages)
    return canonical(f"{int(total) // 1024}Ki" if resource == "memory" else f"{total:f}")


def _row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    usages = [c["usage"] for c in obj["containers"]] if "containers" in obj else [obj["usage"]]
    return _sum(usages, "cpu"), _sum(usages, "memory"), obj["window"]


_PRINTER = table(
    (
        NAME, Column("cpu", format="quantity"), Column("memory", format="quantity"),
        Column("Window", format="duration"),
    ),
    _row,
)  # fmt: skip


def _resource(kind: str, plural: str, use: Document, *, namespaced: bool) -> Resource:
    return Resource(
        GROUP, "v1beta1", kind, plural, namespaced=namespaced, verbs=("get", "list"), computed=True,
        definition=Kind(printer=_PRINTER), schema=_schema, published=lambda: _published(use),
    )  # fmt: skip


NODE_METRICS = _resource("NodeMetrics", "nodes", {"usage": _USAGE}, namespaced=False)
POD_METRICS = _resource("PodMetrics", "pods", {"containers": _CONTAINERS}, namespaced=True)

SERVED: tuple[Resource, ...] = (NODE_METRICS, POD_METRICS)
