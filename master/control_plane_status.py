"""`/kybern/v1/control-plane`: the masters, the store, its backups and the certificates in a line each. Pure."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime

from kybern import reasons
from kybern.api.types.base import View
from kybern.explain import control_plane
from kybern.explain.control_plane import ControlPlane
from kybern.explain.laptop import for_laptop
from kybern.explain.model import State
from kybern.findings import Next
from kybern.formatting import ago, count, size

CONTROL_PLANE = "/kybern/v1/control-plane"


class Component(View, omit_defaults=False):
    """One part of the control plane. `next` is absent while nothing is to be done."""

    name: str
    state: State
    summary: str
    next: Next | None = None


def components(plane: ControlPlane, now: datetime, managed: Collection[str] = ()) -> list[Component]:
    """Each part with its figures, and with its worst finding if it has one. `managed` is as for `for_laptop`."""
    findings = [for_laptop(finding, managed) for finding in control_plane.findings(plane, now)]
    parts = (
        ("Certificates", _certificates(plane, now), reasons.ABOUT_CERTIFICATE),
        ("Store backups", _backups(plane, now), reasons.ABOUT_STORE_BACKUP),
        ("Store", _store(plane), reasons.ABOUT_STORE),
        ("Masters", _masters(plane), reasons.ABOUT_MASTERS),
    )
    lines = []
    for name, summary, own_reasons in parts:
        worst = next((finding for finding in findings if finding.reason in own_reasons), None)
        if worst is None:
            silent = name == "Masters" and None in plane.masters.values()
            lines.append(Component(name, State.UNKNOWN if silent else State.FINE, summary))
        else:
            lines.append(Component(name, State.BROKEN, f"{summary} {worst.cause}", worst.next))
    return lines[::-1]


def _masters(plane: ControlPlane) -> str:
    leads = f"; {plane.leader} leads" if plane.leader else ""
    return f"{len(plane.reports)} of {len(plane.masters)} running{leads}."


def _store(plane: ControlPlane) -> str:
    summary = f"{len(plane.answering)} of {count(len(plane.members), 'member')} answering"
    if (leading := control_plane.leading_member(plane)) is None:
        return f"{summary}."
    name, leader = leading
    quota = f" of {size(leader.quota_bytes)}" if leader.quota_bytes else ""
    return f"{summary}; {name} leads; {size(leader.used_bytes)}{quota} used."


def _backups(plane: ControlPlane, now: datetime) -> str:
    if not any(status.backup_interval for status in plane.answering.values()):
        return "No member reports a schedule."
    newest = control_plane.newest_backup(plane.answering.values())
    return f"The last is {ago(newest, now)} old." if newest else "None yet."


def _certificates(plane: ControlPlane, now: datetime) -> str:
    valid = [(host, c) for host, c in control_plane.certificates_of(plane) if c.not_after > now]
    return f"The first, on {valid[0][0]}, expires in {ago(now, valid[0][1].not_after)}." if valid else "None is valid."
