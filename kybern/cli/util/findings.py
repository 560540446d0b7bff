"""Gets the cluster's findings and prints them, for `kybern status`, `why` and `upgrade`."""

from __future__ import annotations

import asyncio
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from kybern import reasons
from kybern.admin.host import cluster_status
from kybern.admin.host.cluster_status import ClusterStatus, DaemonRow
from kybern.api.errors import StatusError
from kybern.cli.util.console import run_with_spinner
from kybern.cli.util.tables import render
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.errors import UserError
from kybern.explain import control_plane
from kybern.explain.control_plane import ControlPlane, MasterReport
from kybern.findings import (
    CLUSTER,
    MASTER,
    PATH,
    STORE_MEMBER,
    Finding,
    HealthReport,
    Next,
    Ref,
    Severity,
    merged,
    not_checked,
)
from kybern.formatting import count, printable, several
from kybern.pki import utc_now
from kybern.struct import replace

_WIDTH = 100
# More are counted, not printed.
_MAX_PRINTED = 50
_KINDS = {"master": MASTER, "store": STORE_MEMBER, "node": "Node", "address": "Address"}
# Legacy (0.2.0): its masters have no health checks.
_TOO_OLD = "The masters' version does not check the cluster's objects, certificates and disks."


async def status_of_host(folder: Path) -> ClusterStatus:
    """The daemons as this host sees them, with the masters' findings; without those, with what it can tell itself."""
    status = await cluster_status.gather_status(folder)
    status, report = await asyncio.gather(
        cluster_status.compare_settings(folder, status), cluster_status.health_report(folder, status)
    )
    complete = isinstance(report, HealthReport) and report.complete
    found = list(report.findings) if isinstance(report, HealthReport) else [_without_report(report)]
    if not complete:
        plane = ControlPlane(_masters(status), await cluster_status.store_members(folder))
        found += [*control_plane.findings(plane, utc_now()), *status.findings]
    pending = {finding.object for finding in found if finding.reason == reasons.SETTINGS_PENDING}
    for row in status.daemons:
        if _ref(row) not in pending:
            found += control_plane.settings_differ(_ref(row), row.differing_settings)
    found += control_plane.version_skew(row.version for row in status.daemons)
    return msgspec.structs.replace(status, findings=merged([*found, *_unexplained(status, found)]), complete=complete)


def _without_report(code: int | None) -> Finding:
    if code == 404:
        # No fault of a cluster that is being upgraded.
        finding = not_checked(
            CLUSTER,
            _TOO_OLD,
            Next("Upgrade them with `kybern cluster upgrade`, or on a master", "sudo kybern upgrade SOURCE"),
        )
        return replace(finding, severity=Severity.WARNING)
    why = "no master answers" if code is None else f"the masters answer with the status {code}"
    step = Next("On a master, see why it does not serve", "journalctl -u kybern-master")
    return not_checked(CLUSTER, f"Nodes and workloads are not checked: {why}.", step)


def _masters(status: ClusterStatus) -> dict[str, MasterReport | None]:
    settings = {"trusted_networks": status.trusted_networks}
    return {
        row.name: None if row.state == "Down" else MasterReport(row.name, row.state == "Serving", settings=settings)
        for row in status.daemons
        if row.kind == "master"
    }


def _ref(row: DaemonRow) -> Ref:
    return Ref(_KINDS[row.kind], row.name)


def _unexplained(status: ClusterStatus, found: Sequence[Finding]) -> Iterator[Finding]:
    """What does not serve from here, although no finding says so."""
    faults = [
        finding for finding in found if finding.severity is Severity.CRITICAL or finding.reason == reasons.NODE_LOST
    ]
    explained = {ref for finding in faults for ref in (finding.object, *finding.affected)}
    no_quorum = any(finding.reason == reasons.NO_QUORUM for finding in faults)
    for row in status.daemons:
        if row.state == "Serving" or _ref(row) in explained or (no_quorum and row.state == "NotServing"):
            continue
        step = Next(f"Check it on {row.name}, and the way there", f"systemctl status kybern-{row.kind}")
        if row.kind == "address":
            step = Next("See why", cluster_status.VIRTUAL_ADDRESS_EVENTS)
        cause = f"Seen from this host, {row.kind} {row.name} at {row.address} does not serve: {row.detail}."
        yield Finding(reasons.DAEMON_DOWN, cause, step, _ref(row))


def report_for(access: Access) -> HealthReport:
    """The findings that a kubeconfig's user may see. If no master tells, that is the finding.

    Raises:
        UserError: the kubeconfig cannot be used, or the API refuses its user.
    """
    from kybern.client.rest import Api  # noqa: PLC0415 - half a second, which a host can do without

    step = Next("Run `sudo kybern status` on a master, or ask the machines over SSH", "kybern cluster status")
    try:
        return msgspec.convert(run_with_spinner("checking the cluster", Api(access).get(PATH, {})), HealthReport)
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except msgspec.ValidationError as error:
        raise UserError(f"unexpected response from the API at {access.server}: {error}") from error
    except StatusError as error:
        if error.code in (401, 403):
            raise UserError(error.message) from error
        cause = _TOO_OLD if error.code == 404 else f"Nothing is checked: {error.message}."
        return HealthReport((not_checked(CLUSTER, cause, step),), complete=False)


def is_healthy(findings: Sequence[Finding]) -> bool:
    """Whether everything was checked and works; there may be warnings."""
    return all(finding.severity is Severity.WARNING for finding in findings)


def format_findings(findings: Sequence[Finding], *, complete: bool) -> str:
    """For people."""
    blocks = []
    for finding in findings[:_MAX_PRINTED]:
        heading = printable(f"{finding.severity}: {_named(finding.object or CLUSTER)} ({finding.reason})")
        blocks.append("\n".join([heading, *finding_lines(finding, "Cause: ")]))
    if len(findings) > _MAX_PRINTED:
        blocks.append(f"`-o json` shows {count(len(findings) - _MAX_PRINTED, 'more finding')}.")
    if not findings:
        blocks.append("No findings." if complete else "No findings about what you may read. The rest is unknown.")
    return "\n\n".join(blocks)


def finding_lines(finding: Finding, prefix: str) -> Iterator[str]:
    """Its cause after a prefix of seven characters, its output, what it affects, and the next step."""
    indent = " " * len(prefix)

    def wrapped(first: str, text: str) -> list[str]:
        return textwrap.wrap(
            printable(text), _WIDTH, initial_indent=first, subsequent_indent=indent, break_on_hyphens=False
        )

    yield from wrapped(prefix, finding.cause)
    yield from (printable(f"         | {line}") for line in finding.lines)
    if finding.affected:
        yield from wrapped(indent, f"It affects {several([_named(ref) for ref in finding.affected], 6)}.")
    yield from wrapped("Next:  ", f"{finding.next.text}:" if finding.next.command else f"{finding.next.text}.")
    if finding.next.command:
        yield printable(f"         {finding.next.command}")


def _named(about: Ref) -> str:
    if about.name == about.kind.lower() and not about.namespace:
        return f"the {about.name}"
    return f"{about} in {about.namespace}" if about.namespace else str(about)


def table(status: ClusterStatus) -> str:
    """For people."""
    rows = [("KIND", "NAME", "ADDRESS", "STATE", "LEADER", "VERSION", "DETAIL")]
    rows += [
        (r.kind, r.name, r.address, r.state, "yes" if r.leader else "", r.version, r.detail) for r in status.daemons
    ]
    return render(rows)
