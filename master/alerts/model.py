"""The stored form of an alert: a finding that has been announced, and the receivers that have been notified. Pure."""

from __future__ import annotations

import hashlib
from datetime import datetime
from enum import StrEnum

from kybern.findings import Finding, Next, Ref
from kybern.struct import Frozen, replace

# These limits keep a message within the 4,096 bytes that ntfy and Telegram accept.
_MAX_CAUSE_BYTES = 700
_MAX_STEP_BYTES = 300
_MAX_COMMAND_BYTES = 500
_MAX_NAME_BYTES = 253
_MAX_AFFECTED = 5
_MAX_LINES = 5
_MAX_LINE_BYTES = 160


class Phase(StrEnum):
    """The state of an alert. A finding that is only pending has no alert yet."""

    FIRING = "Firing"
    # The alert has fired and resolved too often to send a message each time.
    FLAPPING = "Flapping"
    RESOLVED = "Resolved"


class Alert(Frozen, omit_defaults=True):
    """The stored record of an announced finding, with its delivery state.

    Each change that deserves a message starts a new notice, which every receiver gets once.
    """

    key: str
    # The finding at the time of the latest notice, as sanitized by `outgoing`.
    finding: Finding
    # The number of affected objects. The finding lists only the first few.
    affected: int
    phase: Phase
    # The recent times at which the alert began to fire. The last time is the start of the current firing.
    firings: tuple[datetime, ...]
    noticed: datetime
    notice: int = 1
    reminder: bool = False
    # The receivers that have the latest notice.
    told: tuple[str, ...] = ()
    # The receivers that existed when the alert was resolved. A receiver that is added later is not notified.
    audience: tuple[str, ...] = ()
    # The version increases with each change. Of two copies of an alert, the higher version wins.
    version: int = 0

    def is_due(self, receiver: str) -> bool:
        """Whether the receiver still has to get the latest notice."""
        return receiver not in self.told and (self.phase is not Phase.RESOLVED or receiver in self.audience)


def key_of(finding: Finding) -> str:
    """Return the key of a finding's alert: a hash of the reason and the object.

    The key stays the same when the finding spreads to further namespaces.
    """
    about = (finding.object or Ref("", "")).itself
    return hashlib.sha256(ascii((finding.reason, about.kind, about.namespace, about.name)).encode()).hexdigest()[:32]


def age(moment: datetime, now: datetime) -> float:
    """Return the absolute difference in seconds between a stored time and now.

    A time from a clock that was ahead thus counts as old, and delays nothing.
    """
    return abs((now - moment).total_seconds())


def outgoing(finding: Finding, *, container_output: bool) -> Finding:
    """Sanitize a finding for sending outside the cluster.

    Each text becomes one line of limited length. Container logs are kept only with `container_output`.
    """
    # A command is sent whole or not at all, because a truncated command could do harm.
    command = finding.next.command
    command = command if one_line(command, _MAX_COMMAND_BYTES) == command else ""
    lines = finding.lines[-_MAX_LINES:] if container_output else ()
    return replace(
        finding,
        reason=one_line(finding.reason, 64),
        cause=one_line(finding.cause, _MAX_CAUSE_BYTES),
        next=Next(one_line(finding.next.text, _MAX_STEP_BYTES), command),
        object=finding.object and _short(finding.object),
        lines=tuple(one_line(line, _MAX_LINE_BYTES) for line in lines),
        affected=tuple(map(_short, finding.affected[:_MAX_AFFECTED])),
    )


def one_line(text: str, max_bytes: int) -> str:
    """Truncate text to `max_bytes`, and replace unprintable characters with spaces.

    Line breaks, control characters and changes of text direction could be used to forge parts of a message.
    """
    data = "".join(c if c.isprintable() else " " for c in text[: max_bytes + 1]).encode()
    return data.decode() if len(data) <= max_bytes else data[: max_bytes - 3].decode(errors="ignore") + "…"


def _short(about: Ref) -> Ref:
    """Return a reference whose kind, name and namespace are truncated and printable."""
    return Ref(one_line(about.kind, 64), one_line(about.name, _MAX_NAME_BYTES), one_line(about.namespace, 64))
