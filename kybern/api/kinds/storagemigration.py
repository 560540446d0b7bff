"""The group `storagemigration.k8s.io`: requests to rewrite all objects of a kind in its storage version."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.field_errors import required, same_spec
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.printers.base import AGE, NAME, Cell, Column, table


def _validate(document: Mapping[str, Any], out: Causes) -> None:
    if not ((document.get("spec") or {}).get("resource") or {}).get("resource"):
        out.append(required("spec.resource.resource"))


def _row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    target = obj["spec"]["resource"]
    return (f"{target['resource']}.{target.get('group', '')}".rstrip("."),)


MIGRATIONS = Resource(
    "storagemigration.k8s.io", "v1", "StorageVersionMigration", "storageversionmigrations", namespaced=False,
    status_isolated=True, subresources=(STATUS,),
    definition=Kind(
        validate=_validate, validate_change=same_spec, printer=table((NAME, Column("Resource"), AGE), _row),
        status_metadata=(),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (MIGRATIONS,)
