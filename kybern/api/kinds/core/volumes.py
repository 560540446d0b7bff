"""The core group's storage: PersistentVolumes and the claims to them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from kybern.api import wellknown
from kybern.api.defaults import storage as defaults
from kybern.api.kind import STATUS, Kind, Resource
from kybern.api.kinds.validators import status as statuses
from kybern.api.kinds.validators import storage
from kybern.api.printers.base import AGE, NAME, UNSET, Cell, Column, table, wide
from kybern.document import Document

_MODES = {"ReadWriteOnce": "RWO", "ReadOnlyMany": "ROX", "ReadWriteMany": "RWX", "ReadWriteOncePod": "RWOP"}


PROVISIONER = wellknown.LOCAL_PROVISIONER
PROVISIONED_BY = wellknown.ANNOTATION_PROVISIONED_BY
# Taken away by the node that has the volume's directory, once that is removed.
LOCAL_FINALIZER = "kybern.io/local-directory"
# On a volume of the built-in provisioner. Its node writes the identity before the first use; an administrator repeats
# that value to accept that the data is lost. The node's name is there only if its hostname label differs from it.
VOLUME_IDENTITY = wellknown.VOLUME_IDENTITY
ACCEPT_DATA_LOSS = "kybern.io/accept-data-loss"
VOLUME_NODE = "kybern.io/node"
# On a volume that is restored or moved, or a claim that waits for its data: why no pod may start with it, in words.
VOLUME_HOLD = "kybern.io/volume-hold"
# On a claim, the provisioner of its class.
STORAGE_PROVISIONER = "volume.kubernetes.io/storage-provisioner"
CLAIM_PROTECTION = wellknown.FINALIZER_PVC_PROTECTION
SELECTED_NODE = "volume.kubernetes.io/selected-node"


def _node_of(obj: Mapping[str, Any]) -> str:
    """The node that holds a volume of the built-in provisioner. Nodes select their volumes by it."""
    from kybern.api.records import replication  # noqa: PLC0415 - every command imports this module with the kinds

    annotations = obj["metadata"].get("annotations") or {}
    if annotations.get(PROVISIONED_BY) != PROVISIONER:
        return ""
    if (record := replication.in_force(annotations, obj.get("spec") or {})) is not None:
        return record.primary
    if VOLUME_NODE in annotations:
        return str(annotations[VOLUME_NODE])
    return pinned_node(obj.get("spec") or {})


def pinned_node(spec: Mapping[str, Any]) -> str:
    """The one host that a volume's node affinity names; empty if it names none or several."""
    required = ((spec.get("nodeAffinity") or {}).get("required") or {}).get("nodeSelectorTerms") or ()
    expressions = [e for term in required for e in term.get("matchExpressions") or ()]
    names = [v for e in expressions if e.get("key") == wellknown.LABEL_HOSTNAME for v in e.get("values") or ()]
    return str(names[0]) if len(names) == 1 else ""


def _modes(modes: Sequence[str]) -> str:
    return ",".join(short for mode, short in _MODES.items() if mode in modes)


def _class_of(obj: Mapping[str, Any]) -> str:
    """The storage class; older manifests name it in an annotation."""
    annotations = obj["metadata"].get("annotations") or {}
    return str(annotations.get(defaults.CLASS_ANNOTATION) or (obj.get("spec") or {}).get("storageClassName") or "")


def _pending(_: Mapping[str, Any]) -> Document:
    return {"phase": "Pending"}


def _pending_since(volume: Mapping[str, Any]) -> Document:
    return {"phase": "Pending", "lastPhaseTransitionTime": volume["metadata"]["creationTimestamp"]}


def _volume_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    claim = spec.get("claimRef")
    return (
        str((spec.get("capacity") or {}).get("storage", "")),
        _modes(spec.get("accessModes") or ()),
        spec.get("persistentVolumeReclaimPolicy", ""),
        "Terminating" if "deletionTimestamp" in obj["metadata"] else status.get("phase", ""),
        f"{claim.get('namespace', '')}/{claim.get('name', '')}" if claim else "",
        _class_of(obj),
        spec.get("volumeAttributesClassName") or UNSET,
        status.get("reason", ""),
        spec.get("volumeMode") or UNSET,
    )


PERSISTENT_VOLUMES = Resource(
    "", "v1", "PersistentVolume", "persistentvolumes", namespaced=False, short_names=("pv",), status_isolated=True,
    delete_returns_object=True, subresources=(STATUS,), selectable_fields=("spec.nodeName",),
    definition=Kind(
        fields={"spec.nodeName": _node_of}, default=defaults.volume, validate=storage.volume,
        validate_change=storage.volume_update, first_status=_pending_since,
        protection=wellknown.FINALIZER_PV_PROTECTION,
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


def _claim_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec, status = obj.get("spec") or {}, obj.get("status") or {}
    bound = bool(spec.get("volumeName"))
    return (
        "Terminating" if "deletionTimestamp" in obj["metadata"] else status.get("phase", ""),
        spec.get("volumeName", ""),
        str((status.get("capacity") or {}).get("storage", "0")) if bound else "",
        _modes(status.get("accessModes") or ()) if bound else "",
        _class_of(obj),
        spec.get("volumeAttributesClassName") or UNSET,
        spec.get("volumeMode") or UNSET,
    )


PERSISTENT_VOLUME_CLAIMS = Resource(
    "", "v1", "PersistentVolumeClaim", "persistentvolumeclaims", short_names=("pvc",), status_isolated=True,
    delete_returns_object=True, subresources=(STATUS,),
    definition=Kind(
        default=defaults.stored_claim, validate=storage.claim, validate_change=storage.claim_update,
        first_status=_pending, protection=CLAIM_PROTECTION, carry_over=defaults.keep_data_source,
        validate_status=statuses.volume_claim,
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
