"""The core group's storage: PersistentVolumes and the claims to them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from kybern.api.defaults import storage as defaults
from kybern.api.kinds.kind import STATUS, Document, Kind, Resource
from kybern.api.printers.base import AGE, NAME, UNSET, Cell, Column, table, wide
from kybern.api.validation import storage

_MODES = {"ReadWriteOnce": "RWO", "ReadOnlyMany": "ROX", "ReadWriteMany": "RWX", "ReadWriteOncePod": "RWOP"}


PROVISIONER = "kybern.io/local"
PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
# Taken away by the node that has the volume's directory, once that is removed.
LOCAL_FINALIZER = "kybern.io/local-directory"


def _node_of(it: Mapping[str, Any]) -> str:
    """The node that holds a volume of the built-in provisioner. Nodes select their volumes by it."""
    if (it["metadata"].get("annotations") or {}).get(PROVISIONED_BY) != PROVISIONER:
        return ""
    required = (((it.get("spec") or {}).get("nodeAffinity") or {}).get("required") or {}).get("nodeSelectorTerms") or ()
    expressions = [e for term in required for e in term.get("matchExpressions") or ()]
    names = [v for e in expressions if e.get("key") == "kubernetes.io/hostname" for v in e.get("values") or ()]
    return str(names[0]) if len(names) == 1 else ""


def _modes(modes: Sequence[str]) -> str:
    return ",".join(short for mode, short in _MODES.items() if mode in modes)


def _class_of(it: Mapping[str, Any]) -> str:
    """The storage class; older manifests name it in an annotation."""
    annotations = it["metadata"].get("annotations") or {}
    return str(annotations.get(defaults.CLASS_ANNOTATION) or (it.get("spec") or {}).get("storageClassName") or "")


def _pending(_: Mapping[str, Any]) -> Document:
    return {"phase": "Pending"}


def _volume_row(it: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec, found = it.get("spec") or {}, it.get("status") or {}
    claim = spec.get("claimRef")
    return (
        str((spec.get("capacity") or {}).get("storage", "")),
        _modes(spec.get("accessModes") or ()),
        spec.get("persistentVolumeReclaimPolicy", ""),
        "Terminating" if "deletionTimestamp" in it["metadata"] else found.get("phase", ""),
        f"{claim.get('namespace', '')}/{claim.get('name', '')}" if claim else "",
        _class_of(it),
        spec.get("volumeAttributesClassName") or UNSET,
        found.get("reason", ""),
        spec.get("volumeMode") or UNSET,
    )


PERSISTENT_VOLUMES = Resource(
    "", "v1", "PersistentVolume", "persistentvolumes", namespaced=False, short_names=("pv",), status_isolated=True,
    delete_returns_object=True, subresources=(STATUS,), selectable_fields=("spec.nodeName",),
    definition=Kind(
        fields={"spec.nodeName": _node_of}, default=defaults.volume, validate=storage.volume,
        validate_change=storage.volume_update, first_status=_pending,
        printer=table(
            (
                NAME, Column("Capacity"), Column("Access Modes"), Column("Reclaim Policy"), Column("Status"),
                Column("Claim"), Column("StorageClass"), Column("VolumeAttributesClass"), Column("Reason"), AGE,
                wide("VolumeMode"),
            ),
            _volume_row,
        ),
    ),
)  # fmt: skip


def _claim_row(it: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec, found = it.get("spec") or {}, it.get("status") or {}
    bound = bool(spec.get("volumeName"))
    return (
        "Terminating" if "deletionTimestamp" in it["metadata"] else found.get("phase", ""),
        spec.get("volumeName", ""),
        str((found.get("capacity") or {}).get("storage", "")) if bound else "",
        _modes(found.get("accessModes") or ()) if bound else "",
        _class_of(it),
        spec.get("volumeAttributesClassName") or UNSET,
        spec.get("volumeMode") or UNSET,
    )


PERSISTENT_VOLUME_CLAIMS = Resource(
    "", "v1", "PersistentVolumeClaim", "persistentvolumeclaims", short_names=("pvc",), status_isolated=True,
    delete_returns_object=True, subresources=(STATUS,),
    definition=Kind(
        default=defaults.stored_claim, validate=storage.claim, validate_change=storage.claim_update,
        first_status=_pending,
        printer=table(
            (
                NAME, Column("Status"), Column("Volume"), Column("Capacity"), Column("Access Modes"),
                Column("StorageClass"), Column("VolumeAttributesClass"), AGE, wide("VolumeMode"),
            ),
            _claim_row,
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES)
