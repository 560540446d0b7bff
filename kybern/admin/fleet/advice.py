"""Rewrites the advice in findings for `kybern cluster status`. Daemons assume a user who is logged in to a server."""

from __future__ import annotations

import re

from kybern import reasons
from kybern.findings import Finding, Next
from kybern.struct import replace

_START = Next("Start the machine if it is off. This starts daemons that have stopped", "kybern cluster up")
_RECOVER = Next(
    "Start the masters, and run `kybern cluster up`. Only if they are lost for good, give up their last writes",
    "kybern cluster recover",
)
_JOURNAL = re.compile(r"journalctl -u kybern-(store|master|node)( -n \d+)?")


def for_laptop(finding: Finding) -> Finding:
    """Replace a finding's next step with a `kybern cluster` command for the user's computer, if one exists. Pure."""
    command, step = finding.next.command.removeprefix("sudo "), finding.next
    if journal := _JOURNAL.fullmatch(command):
        step = Next("Read the daemon's log", f"kybern cluster logs --of {journal[1]}")
    elif command.startswith("systemctl start kybern-"):
        step = _RECOVER if finding.reason == reasons.NO_QUORUM else _START
    elif command == "kybern upgrade SOURCE":
        step = Next("Upgrade all machines", "kybern cluster upgrade")
    return replace(finding, next=step)
