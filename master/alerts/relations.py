"""What the alerts know about particular findings. All others are treated alike. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set

from kybern import reasons
from kybern.api import wellknown
from kybern.api.types import Node
from kybern.findings import MASTER, STORE_MEMBER, Finding, Ref, Severity

# One machine may be all three, under one name.
HOST_KINDS = ("Node", MASTER, STORE_MEMBER)
# States that an upgrade, a change of settings or a join passes through, and the seconds until it is stuck.
LASTING = {reasons.VERSION_SKEW: 3600.0, reasons.SETTINGS_DIFFER: 1800.0, reasons.STORE_LEARNER: 600.0}
# What a warning turns into when it comes true.
_SUCCESSORS = {
    reasons.CERTIFICATE_EXPIRING: (reasons.CERTIFICATE_EXPIRED, reasons.CERTIFICATE_UNUSABLE),
    reasons.STORE_FILLING: (reasons.STORE_FULL,),
    reasons.STORE_DISK_FILLING: (reasons.STORE_DISK_FULL,),
    reasons.DISK_FILLING: (reasons.DISK_NOT_WRITABLE,),
    reasons.VOLUME_FILLING: (reasons.VOLUME_FAILING,),
    reasons.BACKUP_OVERDUE: (reasons.BACKUP_FAILED,),
}
# It stands for whatever a CronJob's deleted Jobs have failed of.
_RUN_FAILED = reasons.RUN_FAILED


def has_worsened(finding: Finding, current: Iterable[Finding]) -> bool:
    """Whether a finding is gone only because another about its object has taken its place."""
    successors = _SUCCESSORS.get(finding.reason, ())
    return any(f.object == finding.object and (f.reason in successors or f.reason == _RUN_FAILED) for f in current)


def likeness(finding: Finding) -> tuple[str, str, Severity] | None:
    """Findings about machines share a message if this is equal and they come together. None for all others."""
    about = finding.object
    return (finding.reason, about.kind, finding.severity) if about is not None and about.kind in HOST_KINDS else None


def is_excused(finding: Finding, away: Set[str]) -> bool:
    """Whether a finding may be due to machines that are away on purpose."""
    return bool(away) and (finding.reason in reasons.EXCUSED_BY_MAINTENANCE or not away.isdisjoint(_hosts_of(finding)))


def _hosts_of(finding: Finding) -> set[str]:
    """The machines that a finding is about. Without a quorum, nothing is excused."""
    if finding.reason == reasons.NO_QUORUM:
        return set()
    return {ref.name for ref in (finding.object, *finding.affected) if ref is not None and ref.kind in HOST_KINDS}


def planned_nodes(findings: Iterable[Finding], node_named: Callable[[str], Node | None]) -> set[str]:
    """The nodes in these findings that are out of service on purpose.

    One that is only cordoned explains the pods that wait for it, but not its own faults.
    """
    planned = set()
    for finding in findings:
        for name in _hosts_of(finding):
            if (node := node_named(name)) is None:
                continue
            drained = node.spec.unschedulable and (not node.ready or Ref("Node", name) in finding.affected)
            if drained or wellknown.NODE_SHUTDOWN in node.metadata.annotations:
                planned.add(name)
    return planned
