"""Pure decisions about deletion: grace periods, finalizers and propagation."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from kybern.api.metadata import copy_json
from kybern.api.resources import Resource
from kybern.clock import rfc3339
from kybern.document import Document

FOREGROUND = "foregroundDeletion"
ORPHAN = "orphan"
DEFAULT_GRACE = 30
# A hundred years: a longer grace period would give a deletionTimestamp that cannot be written.
MAX_GRACE = 100 * 365 * 86400


def removable(resource: Resource, document: Mapping[str, Any]) -> bool:
    """Whether an object that is being deleted has nothing left to wait for."""
    metadata = document["metadata"]
    if "deletionTimestamp" not in metadata or metadata.get("finalizers"):
        return False
    if resource.definition.held(document):
        return False
    return not metadata.get("deletionGracePeriodSeconds")


@dataclass(frozen=True, slots=True)
class DeletionStep:
    """The effect of a deletion: the next document, whether the object is removed, and whether it changed."""

    document: Document
    gone: bool
    changed: bool = True


def begin(resource: Resource, old: Document, *, grace: int | None, propagation: str, now: datetime) -> DeletionStep:
    """The next step of deleting an object.

    Args:
        resource: Its resource.
        old: The object as it is.
        grace: Seconds that the request gives it; None for the object's own.
        propagation: Background, Foreground, Orphan, or empty for the kind's default.
        now: The time.
    """
    new: Document = copy_json(old)
    if not propagation and not {FOREGROUND, ORPHAN} & {*old["metadata"].get("finalizers", ())}:
        propagation = "" if "deletionTimestamp" in old["metadata"] else resource.definition.propagation
    _set_finalizers(new, propagation)
    seconds = _grace(resource, old, grace)
    metadata = new["metadata"]
    if "deletionTimestamp" in metadata:
        seconds = _shorten(metadata, seconds, grace)
    else:
        metadata["deletionTimestamp"] = rfc3339(now + timedelta(seconds=seconds))
        metadata["deletionGracePeriodSeconds"] = seconds
        if metadata.get("generation"):
            metadata["generation"] += 1
    resource.definition.begin_deletion(new)
    gone = removable(resource, new)
    if gone:
        return DeletionStep(old, True)
    return DeletionStep(new, False, changed=new != old)


def _grace(resource: Resource, document: Mapping[str, Any], requested: int | None) -> int:
    """Seconds that the object may still take."""
    if not resource.graceful:
        return 0
    spec, status = document.get("spec") or {}, document.get("status") or {}
    # A pod that is not running needs no grace period.
    if not spec.get("nodeName") or status.get("phase") in ("Succeeded", "Failed"):
        return 0
    seconds = int(spec.get("terminationGracePeriodSeconds", DEFAULT_GRACE) if requested is None else requested)
    if seconds == 0 and requested is None and needs_confirmation(document):
        return 1
    # Negative: the deprecated way to say "at once, but let the node know".
    return min(seconds, MAX_GRACE) if seconds >= 0 else 1


def needs_confirmation(pod: Mapping[str, Any]) -> bool:
    """Whether a pod's removal would start a successor or free a volume, so that its node must confirm its end.

    A grace period of 0 removes the object at once, although the pod may run on: only a forced deletion may do that.
    """
    owners, volumes = pod["metadata"].get("ownerReferences") or (), (pod.get("spec") or {}).get("volumes") or ()
    controlled = any(o.get("controller") and o.get("kind") != "Node" for o in owners)
    return controlled or any("persistentVolumeClaim" in v for v in volumes)


def _shorten(metadata: dict[str, Any], seconds: int, requested: int | None) -> int:
    """A second deletion may shorten the time that the first one gave, never lengthen it."""
    before = int(metadata.get("deletionGracePeriodSeconds") or 0)
    if (requested is None and seconds) or seconds >= before:
        return before
    ends = datetime.fromisoformat(metadata["deletionTimestamp"]).astimezone(UTC)
    metadata["deletionTimestamp"] = rfc3339(ends - timedelta(seconds=before - seconds))
    metadata["deletionGracePeriodSeconds"] = seconds
    return seconds


def _set_finalizers(document: Document, propagation: str) -> None:
    """Finalizers tell the garbage collector what to do with the dependents before the object goes."""
    if not propagation:
        return
    metadata = document["metadata"]
    kept = [f for f in metadata.get("finalizers") or () if f not in (FOREGROUND, ORPHAN)]
    added = {"Foreground": [FOREGROUND], "Orphan": [ORPHAN]}.get(propagation, [])
    finalizers = [*kept, *added]
    if finalizers:
        metadata["finalizers"] = finalizers
    else:
        metadata.pop("finalizers", None)
