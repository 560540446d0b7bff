"""What nodes say about replicated volumes in their records. Pure."""

from __future__ import annotations

from collections.abc import Container, Iterable

from kybern.api.helpers import replication
from kybern.api.helpers.replication import Replication
from kybern.api.helpers.volume_binding import StorageObject
from kybern.api.types import decode
from kybern.explain.kinds import replication as explainer
from kybern.findings import Finding, Ref
from master.storage.entry import Entry


def replicated(entry: Entry) -> tuple[Replication, Ref] | None:
    """A volume's record, and its claim or else the volume itself; None for other volumes."""
    if replication.RECORD.encode() not in entry.raw:
        return None
    volume = decode(entry.raw, StorageObject)
    record, owner = replication.record_of(volume.metadata.annotations), volume.spec.get("claimRef") or {}
    if record is None:
        return None
    if volume.status.get("phase") in ("Released", "Failed") or not owner:
        return record, Ref("PersistentVolume", volume.name)
    return record, Ref("PersistentVolumeClaim", owner.get("name", ""), owner.get("namespace", ""))


def findings(volumes: Iterable[tuple[Replication, Ref]], ready: Container[str]) -> list[Finding]:
    """`ready` are the nodes that are."""
    return [finding for record, about in volumes for finding in explainer.findings(record, about, ready)]
