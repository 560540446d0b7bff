"""The alert rules for particular reasons: longer delays, escalation, grouping and planned maintenance. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Set

from kybern import reasons
from kybern.api import wellknown
from kybern.api.types import Node
from kybern.findings import MASTER, STORE_MEMBER, Finding, Ref, Severity

# One machine may be a node, a master and a store member under the same name.
HOST_KINDS = ("Node", MASTER, STORE_MEMBER)
# These findings are normal during an upgrade, a change of settings or a join. Each raises an alert only after this many
# seconds.
LASTING = {reasons.VERSION_SKEW: 3600.0, reasons.SETTINGS_DIFFER: 1800.0, reasons.STORE_LEARNER: 600.0}
# For each warning, the reasons that replace the warning when the predicted fault occurs.
_SUCCESSORS = {
    reasons.CERTIFICATE_EXPIRING: (reasons.CERTIFICATE_EXPIRED, reasons.CERTIFICATE_UNUSABLE),
    reasons.STORE_FULL_SOON: (reasons.STORE_FULL,),
    reasons.STORE_FILLING: (reasons.STORE_FULL,),
    reasons.STORE_DISK_FILLING: (reasons.STORE_DISK_FULL,),
    reasons.DISK_FILLING: (reasons.DISK_NOT_WRITABLE,),
    reasons.VOLUME_FILLING: (reasons.VOLUME_FAILING,),
    reasons.BACKUP_OVERDUE: (reasons.BACKUP_FAILED,),
}
# This reason replaces the specific cause once a CronJob's failed Jobs have been deleted.
_RUN_FAILED = reasons.RUN_FAILED


def has_worsened(finding: Finding, current: Iterable[Finding]) -> bool:
    """Whether a finding has disappeared only because a follow-up finding about the same object has replaced it."""
    successors = _SUCCESSORS.get(finding.reason, ())
    return any(f.object == finding.object and (f.reason in successors or f.reason == _RUN_FAILED) for f in current)


def likeness(finding: Finding) -> tuple[str, str, Severity] | None:
    """Return the key for grouping a finding about a machine, or None if the finding is not about a machine.

    Findings that have the same key and are due together share one message.
    """
    about = finding.object
    return (finding.reason, about.kind, finding.severity) if about is not None and about.kind in HOST_KINDS else None


def is_excused(finding: Finding, away: Set[str]) -> bool:
    """Whether a finding may be caused by the planned maintenance of the machines in `away`."""
    return bool(away) and (finding.reason in reasons.EXCUSED_BY_MAINTENANCE or not away.isdisjoint(_hosts_of(finding)))


def _hosts_of(finding: Finding) -> set[str]:
    """Return the machines that a finding involves. A lost quorum has none, so maintenance never excuses it."""
    if finding.reason == reasons.NO_QUORUM:
        return set()
    return {ref.name for ref in (finding.object, *finding.affected) if ref is not None and ref.kind in HOST_KINDS}


def planned_nodes(findings: Iterable[Finding], node_named: Callable[[str], Node | None]) -> set[str]:
    """Return the names of the nodes in these findings that are in planned maintenance: drained or shut down.

    A node that is merely cordoned excuses the pods that wait for the node, but not the node's own faults.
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
