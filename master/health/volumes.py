"""Computes the findings about replicated volumes from the records that nodes write, and locates local ones. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable

from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records import replication
from kybern.api.records.replication import Replication
from kybern.api.types import decode
from kybern.explain import replication as explainer
from kybern.findings import Finding, Ref
from master.storage.entry import Entry


def replicated(entry: Entry) -> tuple[Replication, Ref] | None:
    """Return a PersistentVolume's replication record and the object to report on, or None if it is not replicated.

    The object to report on is the volume's claim, or the volume itself if it has no claim.
    """
    if replication.RECORD.encode() not in entry.raw:
        return None
    volume = decode(entry.raw, StorageObject)
    record, owner = replication.record_of(volume.metadata.annotations), volume.spec.get("claimRef") or {}
    if record is None:
        return None
    if volume.status.get("phase") in ("Released", "Failed") or not owner:
        return record, Ref("PersistentVolume", volume.name)
    return record, Ref("PersistentVolumeClaim", owner.get("name", ""), owner.get("namespace", ""))


def local(entry: Entry) -> tuple[str, Ref] | None:
    """Return the node that has the only copy of a bound volume, and the volume's claim; None for other volumes."""
    document = entry.document()
    node, spec = PERSISTENT_VOLUMES.definition.fields["spec.nodeName"](document), document.get("spec") or {}
    is_replicated = replication.in_force(document["metadata"].get("annotations") or {}, spec) is not None
    if not node or is_replicated or (document.get("status") or {}).get("phase") != "Bound":
        return None
    owner = spec.get("claimRef") or {}
    return node, Ref("PersistentVolumeClaim", owner.get("name", ""), owner.get("namespace", ""))


def findings(volumes: Iterable[tuple[Replication, Ref]], ready: Container[str]) -> list[Finding]:
    """Return the findings about these replicated volumes. `ready` has the names of the nodes that are ready."""
    return [finding for record, about in volumes for finding in explainer.findings(record, about, ready)]
