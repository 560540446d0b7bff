"""What was accepted and is not carried out although the object works, as controllers and nodes say in events."""

from __future__ import annotations

from collections.abc import Iterator

from kybern import reasons
from kybern.api.records.backups.volume_transfers import LEFTOVER_EVENT, TRANSFER
from kybern.api.types import Event
from kybern.api.types.base import Object
from kybern.findings import Finding, Next, Severity
from kybern.formatting import kubectl, ref, sentence
from kybern.reasons import FindingReason
from kybern.struct import replace
from master.explain.cluster_state import ClusterState
from master.explain.kinds.admission import by_admission

# Seconds for which an event counts: it is repeated with each attempt.
_LASTS = 600.0
# The advice by the event's reason, which is also the finding's.
EVENT_REASONS = {
    reasons.FILE_SYSTEM_RESIZE_FAILED: "Check the volume's driver",
    reasons.VOLUME_FAILED_DELETE: "Remove what keeps the volume from being deleted",
    LEFTOVER_EVENT: "Check its node; the removal is tried again",
    reasons.INVALID_BACKUP_REQUEST: "Correct or remove the annotation",
    reasons.UNKNOWN_TIME_ZONE: "Install tzdata on the masters",
    reasons.FAILED_RESCALE: "Check the autoscaler's target",
    reasons.FAILED_COUNT: "Check the API that serves the counted objects",
    reasons.FAILED_DECODE: "Correct the field",
    reasons.FAILED_MIGRATION: "Correct or delete the object that cannot be rewritten",
    reasons.OWNER_REF_INVALID_NAMESPACE: "Correct its ownerReferences",
    reasons.POWER_OFF_FAILED: "Correct the power-off hook in master.yaml",
    reasons.PROXY_SERVICE_INVALID: "Correct the Service's manifest and apply it. To see the Service as it is",
}


def warnings_about(world: ClusterState, subject: Object, *, of_tenants: bool = False) -> Iterator[Event]:
    """The object's warnings, the latest first, without those that it shows to be over."""
    for event in world.events(subject, of_tenants=of_tenants):
        if event.type == "Warning" and (event.reason != LEFTOVER_EVENT or TRANSFER in subject.metadata.annotations):
            yield event


def not_carried_out(world: ClusterState, subject: Object) -> Iterator[Finding]:
    """A warning for each of these reasons that a recent event about the object has."""
    about, seen = ref(subject), set()
    for event in warnings_about(world, subject):
        if event.reason not in EVENT_REASONS or event.reason in seen:
            continue
        seen.add(event.reason)
        if abs((world.now - world.time_of(event)).total_seconds()) < _LASTS:
            reason = FindingReason(event.reason)
            step = Next(EVENT_REASONS[reason], kubectl(about.namespace, "describe", str(about)))
            cause = f"{about.kind} {about.name}: {sentence(event.message)}."
            finding = by_admission(event.message, about) or Finding(reason, cause, step)
            yield replace(finding, object=finding.object or about, severity=Severity.WARNING)
