"""What the reboot controller needs to know about the masters and the store."""

from __future__ import annotations

import dataclasses
from datetime import datetime

from kybern.clock import Clock
from kybern.config.addresses import split
from kybern.explain import control_plane
from kybern.explain.control_plane import ControlPlane
from kybern.findings import Severity
from kybern.struct import replace
from master.controllers.reboots.machines import Masters
from master.health.peers import Peers


async def ask_masters(peers: Peers, own_address: str, clock: Clock) -> Masters:
    """Query all masters and store members, and summarize their state for the reboot controller.

    All masters are assumed to use the gRPC port of `own_address`.
    """
    return masters_of(await peers.gather(), split(own_address)[1], clock.now())


def masters_of(plane: ControlPlane, port: int, now: datetime) -> Masters:
    """Summarize the state of the control plane for the reboot controller. Pure.

    The findings that masters report themselves are left out, because many are about workloads or about reboots.
    """
    reports = {name: report and replace(report, findings=()) for name, report in plane.masters.items()}
    found = control_plane.findings(dataclasses.replace(plane, masters=reports), now)
    return Masters(
        addresses={name: f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for name, host in plane.hosts.items()},
        leader=plane.leader or "",
        serving={report.name: report.version for report in plane.reports if report.ready},
        voters=frozenset(plane.members),
        revisions={n: s.revision for n, s in plane.answering.items() if s.leader and not (s.disk_errno or s.trouble)},
        faults=tuple(finding for finding in found if finding.severity is Severity.CRITICAL),
    )
