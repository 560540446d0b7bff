"""Formats the titles and bodies of alert messages. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from typing import Literal

from kybern.findings import Finding, Ref, Severity
from kybern.formatting import count
from kybern.struct import Frozen
from master.alerts.model import Alert, Phase, one_line
from master.alerts.relations import likeness

# Titles become mail headers, and some services do not escape them.
_NOT_IN_TITLE = re.compile(r"[^A-Za-z0-9 ./:_-]")
_MAX_TITLE_LENGTH = 150
_MAX_AFFECTED_BYTES = 400


class Message(Frozen):
    """A notification in plain text. `kind` is Apprise's notification type, which chooses a colour or an icon."""

    title: str
    body: str
    kind: Literal["info", "success", "warning", "failure"]


def companions(alert: Alert, due: Iterable[Alert]) -> list[Alert]:
    """Return the due alerts that report the same problem on other machines, and so share this alert's message."""
    if (like := likeness(alert.finding)) is None:
        return []
    same = (like, alert.phase, alert.reminder)
    return [one for one in due if one.key != alert.key and (likeness(one.finding), one.phase, one.reminder) == same]


def message_of(alert: Alert, cluster: str, others: Sequence[Alert] = ()) -> Message:
    """Format the message for the latest notice of an alert. `others` are the alert's `companions`.

    The cause and the command come first, because some services truncate messages.
    """
    finding, since = alert.finding, _time(alert.firings[-1])
    subject = f"{finding.reason} {_named(finding.object)}" if finding.object else finding.reason
    subject += f" and {len(others)} more" if others else ""
    names = one_line(", ".join(str(other.finding.object) for other in others), _MAX_AFFECTED_BYTES)
    if alert.phase is Phase.RESOLVED:
        body = f"This is over: {finding.cause}\n\nIt was reported at {since}, and ended at {_time(alert.noticed)}."
        body += f" It is also over on {names}." if others else ""
        return Message(_title(cluster, f"Resolved: {subject}"), body, "success")
    parts = [finding.cause, _step(finding)]
    if others:
        machines = count(len(others), "more machine")
        parts.append(f"Also on {machines}, so look for what they share: {names}. `kybern alert list` shows each.")
    if finding.affected:
        more = f" and {alert.affected - len(finding.affected)} more" if alert.affected > len(finding.affected) else ""
        parts.append(f"Affected: {one_line(', '.join(map(_named, finding.affected)), _MAX_AFFECTED_BYTES)}{more}")
    if alert.phase is Phase.FLAPPING:
        parts.append("This keeps coming and going. The next message comes when it has stayed away.")
    if alert.reminder:
        parts.append(f"It was first reported at {since}.")
    if finding.lines:
        parts.append("\n".join(["Output:", *(f"| {line}" for line in finding.lines)]))
    state = "Flapping" if alert.phase is Phase.FLAPPING else finding.severity.value
    title = _title(cluster, f"Still {state.lower()}: {subject}" if alert.reminder else f"{state}: {subject}")
    kind: Literal["failure", "warning"] = "failure" if finding.severity is Severity.CRITICAL else "warning"
    return Message(title, "\n\n".join(filter(None, parts)), kind)


def probe_message(cluster: str, master: str, *, drill: bool) -> Message:
    """Return the test message, which `kybern alert test` sends."""
    body = f"This is a test from master {master}. Nothing is wrong."
    if drill:
        return Message(_title(cluster, "Drill: Test"), f"{body} It comes from a restored copy of the cluster.", "info")
    return Message(_title(cluster, "Test"), body, "info")


def _step(finding: Finding) -> str:
    """Format a finding's next step, with its command on a separate line."""
    step = finding.next
    return f"{step.text}:\n{step.command}" if step.command else step.text


def _named(about: Ref) -> str:
    """Format an object's kind and name, with its namespace if it has one."""
    return f"{about} in {about.namespace}" if about.namespace else str(about)


def _title(cluster: str, text: str) -> str:
    """Format a message's title: the cluster's name and the text, shortened and without unsafe characters."""
    return f"[{_NOT_IN_TITLE.sub('_', cluster[:40])}] {_NOT_IN_TITLE.sub('_', text)}"[:_MAX_TITLE_LENGTH]


def _time(moment: datetime) -> str:
    """Format a time in UTC, to the minute."""
    return f"{moment.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
