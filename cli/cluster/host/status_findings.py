"""Combines the masters' findings with what this host sees of the daemons.

`kybern status` calls `status_of_host` on a master or a node. A finding is one thing that is wrong,
with its cause and the next step. The masters' health checks normally provide the findings. This host adds its own,
because the masters may be down, or may reach a daemon that this host cannot.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from cli.cluster.host import cluster_status
from cli.cluster.host.status_report import VIRTUAL_ADDRESS_EVENTS, ClusterStatus, DaemonRow
from kybern import reasons
from kybern.explain import control_plane
from kybern.explain.control_plane import ControlPlane, MasterReport
from kybern.findings import (
    CLUSTER,
    MASTER,
    STORE_MEMBER,
    Finding,
    HealthReport,
    Next,
    Ref,
    Severity,
    merged,
    not_checked,
)
from kybern.pki import utc_now

_KINDS = {"master": MASTER, "store": STORE_MEMBER, "node": "Node", "address": "Address"}


async def status_of_host(folder: Path) -> ClusterStatus:
    """Return the status of the daemons as this host sees them, with the masters' findings.

    If the masters' report is missing or incomplete, the findings that this host can work out itself are added.
    """
    status = await cluster_status.gather_status(folder)
    status, report = await asyncio.gather(
        cluster_status.compare_settings(folder, status), cluster_status.health_report(folder, status)
    )
    complete = isinstance(report, HealthReport) and report.complete
    findings = list(report.findings) if isinstance(report, HealthReport) else [_without_report(report)]
    if not complete:
        plane = ControlPlane(_masters(status), await cluster_status.store_members(folder))
        findings += [*control_plane.findings(plane, utc_now()), *status.findings]
    pending = {finding.object for finding in findings if finding.reason == reasons.SETTINGS_PENDING}
    for row in status.daemons:
        if _ref(row) not in pending:
            findings += control_plane.settings_differ(_ref(row), row.differing_settings)
    findings += control_plane.version_skew(row.version for row in status.daemons)
    return msgspec.structs.replace(
        status, findings=merged([*findings, *_unexplained(status, findings)]), complete=complete
    )


def _without_report(code: int | None) -> Finding:
    """Return the finding that the masters gave no report. `code` is their HTTP status, or None if none answered."""
    why = "no master answers" if code is None else f"the masters answer with the status {code}"
    step = Next("On a master, see why it does not serve", "journalctl -u kybern-master")
    return not_checked(CLUSTER, f"Nodes and workloads are not checked: {why}.", step)


def _masters(status: ClusterStatus) -> dict[str, MasterReport | None]:
    return {
        row.name: None if row.state == "Down" else MasterReport(row.name, row.state == "Serving")
        for row in status.daemons
        if row.kind == "master"
    }


def _ref(row: DaemonRow) -> Ref:
    return Ref(_KINDS[row.kind], row.name)


def _unexplained(status: ClusterStatus, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Yield a finding for each daemon that does not serve as seen from here, unless `findings` explains that."""
    faults = [
        finding for finding in findings if finding.severity is Severity.CRITICAL or finding.reason == reasons.NODE_LOST
    ]
    explained = {ref for finding in faults for ref in (finding.object, *finding.affected)}
    no_quorum = any(finding.reason == reasons.NO_QUORUM for finding in faults)
    for row in status.daemons:
        if row.state == "Serving" or _ref(row) in explained or (no_quorum and row.state == "NotServing"):
            continue
        step = Next(f"Check it on {row.name}, and the way there", f"systemctl status kybern-{row.kind}", row.name)
        if row.kind == "address":
            step = Next("See why", VIRTUAL_ADDRESS_EVENTS)
        cause = f"Seen from this host, {row.kind} {row.name} at {row.address} does not serve: {row.detail}."
        yield Finding(reasons.DAEMON_DOWN, cause, step, _ref(row))
