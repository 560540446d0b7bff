"""The group `resource.k8s.io`: devices that pods ask for."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.field_errors import required, same_spec
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import status as statuses
from kybern.api.printers.base import AGE, NAME, Cell, Column, table
from kybern.document import Document

_GROUP = "resource.k8s.io"


def _default_requests(document: Document) -> None:
    spec = document.get("spec") or {}
    devices = (spec.get("spec") or spec).get("devices") or {}
    for request in devices.get("requests") or ():
        for device_request in (request.get("exactly"), *(request.get("firstAvailable") or ())):
            if device_request:
                device_request.setdefault("allocationMode", "ExactCount")
                if device_request["allocationMode"] == "ExactCount":
                    device_request.setdefault("count", 1)
                _default_tolerations(device_request)
    for result in (((document.get("status") or {}).get("allocation") or {}).get("devices") or {}).get("results") or ():
        _default_tolerations(result)


def _default_tolerations(holder: Document) -> None:
    for toleration in holder.get("tolerations") or ():
        toleration["operator"] = toleration.get("operator") or "Equal"


DEVICE_CLASSES = Resource(
    _GROUP, "v1", "DeviceClass", "deviceclasses", namespaced=False, has_generation=True, delete_returns_object=True
)


def _claim_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    status = obj.get("status") or {}
    states = [
        *(["deleted"] if "deletionTimestamp" in obj["metadata"] else []),
        *(["allocated"] if status.get("allocation") else []),
        *(["reserved"] if status.get("reservedFor") else []),
    ]
    return (",".join(states) or "pending",)


RESOURCE_CLAIMS = Resource(
    _GROUP, "v1", "ResourceClaim", "resourceclaims", status_isolated=True, delete_returns_object=True,
    subresources=(STATUS,),
    definition=Kind(
        default=_default_requests, validate_change=same_spec, validate_status=statuses.resource_claim,
        status_metadata=(),
        printer=table((NAME, Column("State"), AGE), _claim_row),
    ),
)  # fmt: skip
RESOURCE_CLAIM_TEMPLATES = Resource(
    _GROUP, "v1", "ResourceClaimTemplate", "resourceclaimtemplates", delete_returns_object=True,
    definition=Kind(default=_default_requests, validate_change=same_spec),
)  # fmt: skip


def _slice(document: Mapping[str, Any], out: Causes) -> None:
    spec = document.get("spec") or {}
    out += [required(f"spec.{f}") for f in ("driver", "pool") if not spec.get(f)]


def _slice_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    return spec.get("nodeName", ""), spec.get("driver", ""), (spec.get("pool") or {}).get("name", "")


RESOURCE_SLICES = Resource(
    _GROUP, "v1", "ResourceSlice", "resourceslices", namespaced=False, delete_returns_object=True, has_generation=True,
    selectable_fields=("spec.nodeName", "spec.driver"),
    definition=Kind(
        validate=_slice, printer=table((NAME, Column("Node"), Column("Driver"), Column("Pool"), AGE), _slice_row)
    ),
)  # fmt: skip


def _taint_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    return tuple(obj["spec"]["taint"].get(field, "") for field in ("key", "value", "effect"))


DEVICE_TAINT_RULES = Resource(
    _GROUP, "v1", "DeviceTaintRule", "devicetaintrules", namespaced=False, status_isolated=True, has_generation=True,
    delete_returns_object=True, subresources=(STATUS,),
    definition=Kind(
        printer=table((NAME, Column("Key"), Column("Value"), Column("Effect"), AGE), _taint_row),
        status_metadata=(),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (
    DEVICE_CLASSES,
    DEVICE_TAINT_RULES,
    RESOURCE_CLAIM_TEMPLATES,
    RESOURCE_CLAIMS,
    RESOURCE_SLICES,
)
