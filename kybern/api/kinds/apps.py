"""The group `apps`: workloads that keep pods running."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api import printers
from kybern.api.defaults import workloads as defaults
from kybern.api.field_errors import IMMUTABLE, invalid, non_negative, required
from kybern.api.kind import SCALE, STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import apps, status
from kybern.api.printers.base import AGE, NAME, NONE, Cell, Column, labels, number, table
from kybern.api.printers.workloads import COLUMNS, cells

REPLICA_SETS = Resource(
    "apps", "v1", "ReplicaSet", "replicasets", short_names=("rs",), categories=("all",), status_isolated=True,
    has_generation=True, subresources=(STATUS, SCALE), selectable_fields=("status.replicas",),
    definition=Kind(
        default=defaults.replica_set, validate=apps.replica_set, validate_change=apps.immutable_selector,
        validate_status=status.workload, first_status=lambda _: {"replicas": 0}, printer=printers.apps.REPLICA_SETS,
    ),
)  # fmt: skip
DEPLOYMENTS = Resource(
    "apps", "v1", "Deployment", "deployments", short_names=("deploy",), categories=("all",), status_isolated=True,
    has_generation=True, subresources=(STATUS, SCALE),
    definition=Kind(
        default=defaults.deployment, validate=apps.deployment, validate_change=apps.immutable_selector,
        validate_status=status.workload, printer=printers.apps.DEPLOYMENTS,
        status_metadata=("annotations", "finalizers", "ownerReferences"),
        # Its ReplicaSets inherit them.
        generation_metadata=("annotations",),
    ),
)  # fmt: skip


def _stateful_set_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec, set_status = obj.get("spec") or {}, obj.get("status") or {}
    containers, images, _selector = cells(spec.get("template") or {}, None)
    return f"{set_status.get('readyReplicas', 0)}/{spec.get('replicas', 1)}", containers, images


STATEFUL_SETS = Resource(
    "apps", "v1", "StatefulSet", "statefulsets", short_names=("sts",), categories=("all",), status_isolated=True,
    has_generation=True, subresources=(STATUS, SCALE),
    definition=Kind(
        default=defaults.stateful_set, validate=apps.stateful_set, validate_change=apps.stateful_set_update,
        validate_new=apps.new_stateful_set,
        validate_status=status.workload, first_status=lambda _: {"replicas": 0, "availableReplicas": 0},
        printer=table((NAME, Column("Ready"), AGE, *COLUMNS[:2]), _stateful_set_row),
    ),
)  # fmt: skip

_DAEMON_COUNTS = (
    "desiredNumberScheduled", "currentNumberScheduled", "numberReady", "updatedNumberScheduled", "numberAvailable",
)  # fmt: skip


def _daemon_set_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec, set_status = obj.get("spec") or {}, obj.get("status") or {}
    template = spec.get("template") or {}
    node_selector = labels((template.get("spec") or {}).get("nodeSelector") or {}) or NONE
    return *(set_status.get(c, 0) for c in _DAEMON_COUNTS), node_selector, *cells(template, spec.get("selector"))


def _daemon_set_status(new: Mapping[str, Any], _: Mapping[str, Any], out: Causes) -> None:
    for field in (*_DAEMON_COUNTS, "numberMisscheduled", "numberUnavailable", "observedGeneration", "collisionCount"):
        non_negative(f"status.{field}", (new.get("status") or {}).get(field), out)


DAEMON_SETS = Resource(
    "apps", "v1", "DaemonSet", "daemonsets", short_names=("ds",), categories=("all",), status_isolated=True,
    has_generation=True, subresources=(STATUS,),
    definition=Kind(
        default=defaults.daemon_set, validate=apps.daemon_set, validate_change=apps.immutable_selector,
        validate_status=_daemon_set_status,
        first_status=lambda _: dict.fromkeys((*_DAEMON_COUNTS[:3], "numberMisscheduled"), 0),
        printer=table(
            (
                NAME, number("Desired"), number("Current"), number("Ready"), number("Up-to-date"), number("Available"),
                Column("Node Selector"), AGE, *COLUMNS,
            ),
            _daemon_set_row,
        ),
    ),
)  # fmt: skip


def _revision(document: Mapping[str, Any], out: Causes) -> None:
    non_negative("revision", document.get("revision"), out)
    if document.get("data") is None:
        out.append(required("data", "data is mandatory"))


def _same_data(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    if new.get("data") != old.get("data"):
        out.append(invalid("data", new.get("data"), IMMUTABLE))


def _revision_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    owners = obj["metadata"].get("ownerReferences") or ()
    owner = next((o for o in owners if o.get("controller")), None)
    if owner is None:
        return NONE, obj.get("revision", 0)
    group = owner.get("apiVersion", "").rpartition("/")[0]
    kind = owner["kind"].lower() + (f".{group}" if group else "")
    return f"{kind}/{owner['name']}", obj.get("revision", 0)


CONTROLLER_REVISIONS = Resource(
    "apps", "v1", "ControllerRevision", "controllerrevisions",
    definition=Kind(
        validate=_revision, validate_change=_same_data,
        printer=table((NAME, Column("Controller"), Column("Revision"), AGE), _revision_row),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (CONTROLLER_REVISIONS, DAEMON_SETS, DEPLOYMENTS, REPLICA_SETS, STATEFUL_SETS)
