"""Which PersistentVolume may be bound to which claim: Kubernetes' rules, for the controller and the scheduler."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar

from kybern.api import quantity, selectors
from kybern.api.types import Object

BIND_COMPLETED = "pv.kubernetes.io/bind-completed"
BOUND_BY_CONTROLLER = "pv.kubernetes.io/bound-by-controller"
# On a claim: other claims of its namespace, separated by commas. A built-in class makes its volume where theirs are.
SAME_NODE_AS = "kybern.io/same-node-as"
_MAX_SAME_NODE = 128
# A master adds this when it refuses a node a bound volume. The node then keeps what its trash has of that volume.
BOUND_ELSEWHERE = "which is a bound volume"


class StorageObject(Object):
    """A volume or a claim; its parts stay JSON."""

    spec: dict[str, Any] = {}
    status: dict[str, Any] = {}


V = TypeVar("V", bound=StorageObject)


def size(amounts: Mapping[str, Any] | None) -> int:
    """Bytes of storage in a map of amounts; 0 if there are none or they cannot be read."""
    try:
        return quantity.whole((amounts or {}).get("storage") or 0)
    except ValueError:
        return 0


def requested(claim: StorageObject) -> int:
    """Bytes that a claim asks for."""
    return size((claim.spec.get("resources") or {}).get("requests"))


def class_of(item: StorageObject) -> str:
    """The storage class. Defaulting copies the older annotation into the field, which quotas count by."""
    return str(item.spec.get("storageClassName") or "")


def same_node_as(annotations: Mapping[str, str]) -> list[str]:
    """The names in a claim's annotation `SAME_NODE_AS`."""
    return [name for name in annotations.get(SAME_NODE_AS, "").split(",", _MAX_SAME_NODE)[:_MAX_SAME_NODE] if name]


def attributes_classes(spec: Mapping[str, Any], status: Mapping[str, Any]) -> set[str]:
    """The VolumeAttributesClasses that a claim or volume asks for, has, or is being changed to."""
    names = (
        spec.get("volumeAttributesClassName"),
        status.get("currentVolumeAttributesClassName"),
        (status.get("modifyVolumeStatus") or {}).get("targetVolumeAttributesClassName"),
    )
    return {name for name in names if name}


def host_path_of(volume: StorageObject) -> str:
    """The path of a hostPath or local volume; empty for others."""
    return path_in(volume.spec)


def path_in(spec: Mapping[str, Any]) -> str:
    """As `host_path_of`, given the volume's spec."""
    return str((spec.get("hostPath") or spec.get("local") or {}).get("path") or "")


def unique_name(driver: str, handle: str) -> str:
    """A CSI volume as a Node's status.volumesInUse names it."""
    return f"kubernetes.io/csi/{driver}^{handle}"


def claim_key(volume: StorageObject) -> str:
    """`NAMESPACE/NAME` of the claim in a volume's claimRef; empty if it has none."""
    owner = volume.spec.get("claimRef")
    return f"{owner.get('namespace', '')}/{owner.get('name', '')}" if owner else ""


def reference(claim: StorageObject) -> dict[str, Any]:
    """A volume's reference to its claim."""
    return {
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "namespace": claim.namespace, "name": claim.name,
        "uid": claim.uid,
    }  # fmt: skip


def is_reserved_for(volume: StorageObject, claim: StorageObject) -> bool:
    """Whether the volume's claimRef names the claim, with its uid or with none."""
    owner = volume.spec.get("claimRef") or {}
    same_name = (owner.get("namespace"), owner.get("name")) == (claim.namespace, claim.name)
    return same_name and owner.get("uid") in (None, "", claim.uid)


def is_bound(claim: StorageObject) -> bool:
    """Whether the controller has finished binding the claim. Users can write volumeName, but not the status."""
    return bool(claim.spec.get("volumeName")) and claim.status.get("phase") == "Bound"


def mismatch(volume: StorageObject, claim: StorageObject) -> str:
    """Why a volume cannot serve a claim; empty if it can. A volume that is reserved for it may be of any class."""
    spec, claim_spec = volume.spec, claim.spec
    if volume.deleting:
        return "the volume is marked for deletion"
    if size(spec.get("capacity")) < requested(claim):
        return "requested PV is too small"
    if class_of(volume) != class_of(claim) and not is_reserved_for(volume, claim):
        return "storageClassName does not match"
    if (spec.get("volumeAttributesClassName") or "") != (claim_spec.get("volumeAttributesClassName") or ""):
        return "volumeAttributesClassName does not match"
    if (spec.get("volumeMode") or "Filesystem") != (claim_spec.get("volumeMode") or "Filesystem"):
        return "incompatible volumeMode"
    if not set(claim_spec.get("accessModes") or ()) <= set(spec.get("accessModes") or ()):
        return "incompatible accessMode"
    return ""


def candidates(claim: StorageObject, volumes: Iterable[V]) -> list[V]:
    """The volumes that a claim without a volumeName may get, smallest first; only one, if it is reserved and fits."""
    selector = selectors.from_label_selector(claim.spec.get("selector"))
    reserved, free = [], []
    for volume in volumes:
        if volume.spec.get("claimRef"):
            if is_reserved_for(volume, claim) and not mismatch(volume, claim):
                reserved.append(volume)
        elif (
            volume.status.get("phase") not in ("Bound", "Released", "Failed")
            and not mismatch(volume, claim)
            and (selector is None or selector.matches(volume.metadata.labels))
        ):
            free.append(volume)
    # A binding that is half written comes first, or the claim would end up holding two volumes.
    reserved.sort(key=lambda v: (not v.spec["claimRef"].get("uid"), size(v.spec.get("capacity")), v.name))
    return reserved[:1] or sorted(free, key=lambda v: (size(v.spec.get("capacity")), v.name))
