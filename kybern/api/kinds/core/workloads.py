"""The core group's older workloads: ReplicationControllers and PodTemplates."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.defaults import pods as pod_defaults
from kybern.api.defaults import workloads as defaults
from kybern.api.field_errors import required
from kybern.api.kind import SCALE, STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import apps, pods, status
from kybern.api.printers.base import AGE, NAME, Cell, Column, labels, number, table
from kybern.api.printers.workloads import COLUMNS, cells
from kybern.document import Document


def _controller_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec, controller_status = obj.get("spec") or {}, obj.get("status") or {}
    containers, images, _selector = cells(spec.get("template") or {}, None)
    counts = (spec.get("replicas", 1), controller_status.get("replicas", 0), controller_status.get("readyReplicas", 0))
    return *counts, containers, images, labels(spec.get("selector") or {})


REPLICATION_CONTROLLERS = Resource(
    "", "v1", "ReplicationController", "replicationcontrollers", short_names=("rc",), categories=("all",),
    status_isolated=True, has_generation=True, subresources=(STATUS, SCALE), selectable_fields=("status.replicas",),
    definition=Kind(
        default=defaults.replication_controller, validate=apps.replication_controller,
        validate_status=status.workload, first_status=lambda _: {"replicas": 0}, propagation="Orphan",
        printer=table((NAME, number("Desired"), number("Current"), number("Ready"), AGE, *COLUMNS), _controller_row),
    ),
)  # fmt: skip


def _default_template(document: Document) -> None:
    if "template" in document:
        pod_defaults.pod_template(document["template"])


def _template(document: Mapping[str, Any], out: Causes) -> None:
    template = document.get("template")
    if not template:
        out.append(required("template"))
    else:
        pods.validate_template(template, "template", out)


def _template_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    template = obj.get("template") or {}
    return *cells(template, None)[:2], labels((template.get("metadata") or {}).get("labels") or {})


POD_TEMPLATES = Resource(
    "", "v1", "PodTemplate", "podtemplates", delete_returns_object=True, has_generation=True,
    definition=Kind(
        default=_default_template, validate=_template,
        printer=table((NAME, Column("Containers"), Column("Images"), Column("Pod Labels")), _template_row),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (POD_TEMPLATES, REPLICATION_CONTROLLERS)
