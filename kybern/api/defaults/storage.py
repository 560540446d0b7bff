"""Defaults of volumes, claims and storage classes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api import wellknown

CLASS_ANNOTATION = wellknown.ANNOTATION_STORAGE_CLASS_BETA


def claim(document: dict[str, Any]) -> None:
    """Defaults of a PersistentVolumeClaim, also of one in a StatefulSet's templates."""
    document.setdefault("spec", {}).setdefault("volumeMode", "Filesystem")
    # Charts render `dataSource: {}` when there is none.
    if not any(document["spec"].get("dataSource", {}).values()):
        document["spec"].pop("dataSource", None)
    if not document.setdefault("status", {}).get("phase"):
        document["status"]["phase"] = "Pending"


def stored_claim(document: dict[str, Any]) -> None:
    """Defaults of a claim that is an object of its own. Templates are immutable, so they get no new defaults."""
    claim(document)
    _annotated_class(document)


def _annotated_class(document: dict[str, Any]) -> None:
    """Older manifests name the class in an annotation, but scheduler, binder and quotas only read the field."""
    name = ((document.get("metadata") or {}).get("annotations") or {}).get(CLASS_ANNOTATION)
    if name:
        document["spec"].setdefault("storageClassName", name)


def volume(document: dict[str, Any]) -> None:
    """Defaults of a PersistentVolume."""
    spec = document.setdefault("spec", {})
    spec.setdefault("persistentVolumeReclaimPolicy", "Retain")
    spec.setdefault("volumeMode", "Filesystem")
    _annotated_class(document)
    if "hostPath" in spec:
        spec["hostPath"].setdefault("type", "")
    if not document.setdefault("status", {}).get("phase"):
        document["status"]["phase"] = "Pending"


def storage_class(document: dict[str, Any]) -> None:
    """Defaults of a StorageClass."""
    document["reclaimPolicy"] = document.get("reclaimPolicy") or "Delete"
    document.setdefault("volumeBindingMode", "Immediate")


def csi_driver(document: dict[str, Any]) -> None:
    """Defaults of a CSIDriver."""
    spec = document.setdefault("spec", {})
    spec.setdefault("attachRequired", True)
    for field in ("podInfoOnMount", "storageCapacity", "requiresRepublish", "seLinuxMount"):
        spec.setdefault(field, False)
    spec.setdefault("fsGroupPolicy", "ReadWriteOnceWithFSType")
    spec.setdefault("volumeLifecycleModes", ["Persistent"])


def mirror_data_source(spec: dict[str, Any]) -> None:
    """A new claim has its source in both fields: provisioners read one, volume populators the other."""
    source, reference = spec.get("dataSource"), spec.get("dataSourceRef")
    if source and not reference:
        spec["dataSourceRef"] = dict(source)
    elif reference and not source and not reference.get("namespace"):
        spec["dataSource"] = dict(reference)


def keep_data_source(new: dict[str, Any], old: Mapping[str, Any]) -> None:
    """A manifest that names one of the two fields still fits the stored claim."""
    stored = old.get("spec") or {}
    if stored.get("dataSource") and stored.get("dataSourceRef"):
        mirror_data_source(new.get("spec") or {})
