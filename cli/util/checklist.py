"""Gets the checklist for production from a master and formats it, for `kybern status --checklist`."""

from __future__ import annotations

import textwrap
from collections import Counter
from itertools import groupby

from cli.util.kubeconfig import api_get
from cli.util.tables import render
from kybern.api.records.routes.checklist import CHECKLIST_PATH, Checklist
from kybern.client.kubeconfig import Access
from kybern.formatting import printable

_WIDTH = 100
_INDENT = " " * 13


def checklist_for(access: Access) -> Checklist:
    """The checklist as a kubeconfig's user may see it.

    Raises:
        UserError: the master refuses, or cannot be reached.
    """
    return api_get(access, "checking the cluster", CHECKLIST_PATH, {}, Checklist)


def format_checklist(checklist: Checklist) -> str:
    """The points under their headings, the certificates, and a total."""
    lines = []
    for group, points in groupby(checklist.points, lambda point: point.group):
        lines.append(group)
        for point in points:
            lines.append(f"  {point.state}".ljust(len(_INDENT)) + point.title)
            detail = textwrap.wrap(point.detail, _WIDTH - len(_INDENT), break_on_hyphens=False)
            lines += [_INDENT + line for line in detail]
            if point.command:
                lines.append(f"{_INDENT}  {point.command}")
        lines.append("")
    if checklist.certificates:
        rows = [
            (f"{one.expires:%Y-%m-%d}" if one.expires else "unknown", one.holder, f"{one.file}  {one.detail}".strip())
            for one in checklist.certificates
        ]
        lines += ["When the certificates expire", *(f"  {line}" for line in render(rows).split("\n")), ""]
    states = Counter(point.state for point in checklist.points)
    lines.append(f"{states['done']} done, {states['open']} open, {states['unchecked']} unchecked.")
    return "\n".join(map(printable, lines))
