"""The group `storage.k8s.io`: where volumes come from."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api.defaults import storage as defaults
from kybern.api.kinds.kind import STATUS, Causes, Document, Kind, Resource
from kybern.api.printers.base import AGE, NAME, UNSET, Cell, Column, Printer, Row, number, table
from kybern.api.validation import storage
from kybern.api.validation.field import required, same_spec

IS_DEFAULT = "storageclass.kubernetes.io/is-default-class"


def _needs(*fields: str) -> Any:
    """A rule: these fields, or fields of the spec, must be set."""

    def check(document: Mapping[str, Any], out: Causes) -> None:
        for path in fields:
            value: Any = document
            for key in path.split("."):
                value = (value or {}).get(key)
            if not value:
                out.append(required(path))

    return check


def _class_row(it: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    expansion = str(bool(it.get("allowVolumeExpansion"))).lower()
    return it.get("provisioner", ""), it.get("reclaimPolicy", ""), it.get("volumeBindingMode", ""), expansion


_CLASSES = table(
    (
        NAME, Column("Provisioner"), Column("ReclaimPolicy"), Column("VolumeBindingMode"),
        Column("AllowVolumeExpansion"), AGE,
    ),
    _class_row,
)  # fmt: skip


def _class_with_default(data: bytes, now: datetime) -> Row:
    row = _CLASSES.row(data, now)
    marked = f'"{IS_DEFAULT}":"true"'.encode() in data
    return Row([f"{row.cells[0]} (default)", *row.cells[1:]]) if marked else row


STORAGE_CLASSES = Resource(
    "storage.k8s.io", "v1", "StorageClass", "storageclasses", namespaced=False, short_names=("sc",),
    delete_returns_object=True,
    definition=Kind(
        default=defaults.storage_class, validate=storage.storage_class, validate_change=storage.storage_class_update,
        printer=Printer(_CLASSES.columns, _class_with_default),
    ),
)  # fmt: skip


def _driver_row(it: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = it.get("spec") or {}
    flags = [str(bool(spec.get(f))).lower() for f in ("attachRequired", "podInfoOnMount", "storageCapacity")]
    tokens = ",".join(t.get("audience", "") for t in spec.get("tokenRequests") or ()) or UNSET
    modes = ",".join(spec.get("volumeLifecycleModes") or ())
    return *flags, tokens, str(bool(spec.get("requiresRepublish"))).lower(), modes


CSI_DRIVERS = Resource(
    "storage.k8s.io", "v1", "CSIDriver", "csidrivers", namespaced=False, delete_returns_object=True,
    has_generation=True,
    definition=Kind(
        default=defaults.csi_driver, validate=_needs("spec"),
        printer=table(
            (
                NAME, Column("AttachRequired"), Column("PodInfoOnMount"), Column("StorageCapacity"),
                Column("TokenRequests"), Column("RequiresRepublish"), Column("Modes"), AGE,
            ),
            _driver_row,
        ),
    ),
)  # fmt: skip
CSI_NODES = Resource(
    "storage.k8s.io", "v1", "CSINode", "csinodes", namespaced=False, delete_returns_object=True,
    definition=Kind(
        default=lambda it: it.setdefault("spec", {}).setdefault("drivers", []),
        printer=table(
            (NAME, number("Drivers"), AGE), lambda it, _: (len((it.get("spec") or {}).get("drivers") or ()),)
        ),
    ),
)  # fmt: skip
CSI_STORAGE_CAPACITIES = Resource(
    "storage.k8s.io", "v1", "CSIStorageCapacity", "csistoragecapacities",
    definition=Kind(
        validate=_needs("storageClassName"),
        printer=table(
            (NAME, Column("StorageClassName"), Column("Capacity")),
            lambda it, _: (it.get("storageClassName", ""), str(it.get("capacity", ""))),
        ),
    ),
)  # fmt: skip


def _attachment_row(it: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = it.get("spec") or {}
    volume = (spec.get("source") or {}).get("persistentVolumeName", "")
    return spec.get("attacher", ""), volume, spec.get("nodeName", ""), str((it.get("status") or {}).get("attached"))


def _not_attached(_: Mapping[str, Any]) -> Document:
    return {"attached": False}


VOLUME_ATTACHMENTS = Resource(
    "storage.k8s.io", "v1", "VolumeAttachment", "volumeattachments", namespaced=False, delete_returns_object=True,
    status_isolated=True, subresources=(STATUS,),
    definition=Kind(
        validate=_needs("spec.attacher", "spec.nodeName", "spec.source"), validate_change=same_spec,
        first_status=_not_attached, status_annotations=False,
        printer=table(
            (NAME, Column("Attacher"), Column("PV"), Column("Node"), Column("Attached"), AGE), _attachment_row
        ),
    ),
)  # fmt: skip
VOLUME_ATTRIBUTES_CLASSES = Resource(
    "storage.k8s.io", "v1", "VolumeAttributesClass", "volumeattributesclasses", namespaced=False, short_names=("vac",),
    delete_returns_object=True,
    definition=Kind(
        validate=_needs("driverName"),
        printer=table((NAME, Column("DriverName"), AGE), lambda it, _: (it.get("driverName", ""),)),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (
    CSI_DRIVERS, CSI_NODES, CSI_STORAGE_CAPACITIES, STORAGE_CLASSES, VOLUME_ATTACHMENTS, VOLUME_ATTRIBUTES_CLASSES,
)  # fmt: skip
