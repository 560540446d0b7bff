"""The state machine that turns findings into alerts. Pure.

    pending ──▶ firing ──▶ resolved ──▶ forgotten
       ▲  └───▶ flapping ──▶──┤
       └──────────────────────┘

Alerts are stored, and change only when there is something to say. Timers are not: they are on one master's monotonic
clock, and start again on another.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import NamedTuple

from kybern import reasons
from kybern.config.models import Alerts
from kybern.config.rules.alerts import is_silenced, namespace_of
from kybern.findings import CLUSTER, MASTER, Finding, Ref, Severity
from kybern.struct import replace
from master.alerts import budget
from master.alerts.model import Alert, Phase, age, key_of, outgoing
from master.alerts.relations import (
    HOST_KINDS,
    LASTING,
    has_worsened,
    is_excused,
    likeness,
)

_MAX_INTERVAL = 10.0
# An alert that fires this many times within the window is flapping, and resolves only after the quiet period.
_FLAP_FIRINGS = 4
_FLAP_WINDOW = 1800.0
_FLAP_QUIET = 600.0
# Seconds that a host has, after a planned absence, to get its pods and its network going.
_SETTLE_AFTER_RETURN = 60.0
# The limits, in seconds and in number, on the resolved alerts that are kept for a receiver that is down.
_UNDELIVERED_RETENTION = 86_400.0
_MAX_RESOLVED = 200


class _Pending(NamedTuple):
    """The timer of a finding that has no open alert yet: how long the finding has lasted, and when it was last seen."""

    lasted: float
    last_seen: float


class _Absence(NamedTuple):
    """The first and the last time at which a host was seen in planned maintenance."""

    first_seen: float
    last_seen: float


@dataclass(frozen=True)
class Timers:
    """The in-memory timers that one evaluation of the rules passes to the next, in monotonic seconds."""

    # The time of the previous evaluation, or None if evaluation has been paused since.
    at: float | None = None
    pending: Mapping[str, _Pending] = field(default_factory=dict)
    # Since when the finding of an open alert has been gone.
    gone: Mapping[str, float] = field(default_factory=dict)
    absences: Mapping[str, _Absence] = field(default_factory=dict)

    def paused(self) -> Timers:
        """Return the timers for a master that stops evaluating.

        The pause counts towards neither firing nor resolving.
        """
        return Timers(None, self.pending, {}, self.absences)


@dataclass(frozen=True)
class Round:
    """The input of one evaluation of the alert rules: findings, settings, receivers and time."""

    findings: Sequence[Finding]
    # Whether the findings come from a cache that is in sync with the store.
    current: bool
    # The hosts that are in planned maintenance.
    planned: Collection[str]
    settings: Alerts
    receivers: Sequence[str]
    now: datetime
    monotonic: float


def interval(settings: Alerts) -> float:
    """Return the seconds between two evaluations of the alert rules."""
    return min(_MAX_INTERVAL, settings.delay / 4)


def is_blind(seen: Round) -> bool:
    """Whether the checks could not look at the cluster as a whole."""
    return not seen.current or any(
        finding.reason == reasons.NO_QUORUM or (finding.severity is Severity.UNKNOWN and finding.object == CLUSTER)
        for finding in seen.findings
    )


def step(alerts: Mapping[str, Alert], timers: Timers, seen: Round) -> tuple[dict[str, Alert], Timers]:
    """Evaluate the rules once: fire, repeat and resolve alerts. Return the new alerts and timers.

    An unchanged alert is returned as the same object.
    """
    findings = {key_of(finding): finding for finding in _causes(seen.findings)}
    absences = _absences(timers, seen)
    away = {host for host, at in absences.items() if seen.monotonic - at.first_seen < seen.settings.maintenance_timeout}
    pending = _pending(timers, [key for key in findings if not _is_open(alerts.get(key))], seen)
    waiting = [
        (finding, _delay(finding, seen.settings) - pending[key].lasted)
        for key, finding in findings.items()
        if key in pending and not is_excused(finding, away) and not is_silenced(finding, seen.settings, seen.now)
    ]
    admitted, summaries = budget.admit(_due_to_fire(waiting, seen.settings), alerts.values(), seen.now)
    after, gone = dict(alerts), {}
    for finding in (*admitted, *summaries):
        key = key_of(finding)
        findings[key] = finding
        if not _is_open(alerts.get(key)) and not is_silenced(finding, seen.settings, seen.now):
            after[key] = _fired(finding, alerts.get(key), seen)
    blind, hidden = is_blind(seen), _masked_objects(seen.findings)
    hidden |= {Ref(kind, host) for host in away for kind in HOST_KINDS}
    for key, alert in alerts.items():
        if not _is_open(alert):
            continue
        if key in findings:
            after[key] = _continued(alert, findings[key], seen)
        elif has_worsened(alert.finding, seen.findings):
            continue
        elif not blind and hidden.isdisjoint((alert.finding.object, Ref("Namespace", namespace_of(alert.finding)))):
            # The checks of a master that has just taken over may need a while to find everything again.
            gone[key] = timers.gone.get(key, seen.monotonic + (_resolve_delay(seen) if timers.at is None else 0.0))
            if seen.monotonic - gone[key] >= (_FLAP_QUIET if alert.phase is Phase.FLAPPING else _resolve_delay(seen)):
                after[key] = replace(
                    _with_new_notice(alert, seen), phase=Phase.RESOLVED, audience=tuple(seen.receivers)
                )
                del gone[key]
    return _pruned(after, seen), Timers(seen.monotonic, pending, gone, absences)


def _is_open(alert: Alert | None) -> bool:
    """Whether an alert exists and is not resolved."""
    return alert is not None and alert.phase is not Phase.RESOLVED


def _resolve_delay(seen: Round) -> float:
    """Return the seconds that a finding must be absent to resolve: three rounds, less a margin for early timers."""
    return 2.9 * interval(seen.settings)


def _delay(finding: Finding, settings: Alerts) -> float:
    """Return the seconds for which a finding must last before its alert fires."""
    return max(settings.delay, LASTING.get(finding.reason, 0.0))


def _due_to_fire(waiting: Sequence[tuple[Finding, float]], settings: Alerts) -> list[Finding]:
    """Return the findings that are due to fire. `waiting` pairs each finding with its remaining delay in seconds.

    Machines notice the same fault at slightly different times. When the first finding is due, similar findings that are
    up to two rounds behind therefore fire with it.
    """
    first = {likeness(finding) for finding, left in waiting if left <= 0} - {None}
    return [f for f, left in waiting if left <= (2 * interval(settings) if likeness(f) in first else 0)]


def _causes(findings: Sequence[Finding]) -> list[Finding]:
    """Drop the findings that never alert, and the findings of unknown severity that a critical finding explains."""
    findings = [finding for finding in findings if finding.reason not in reasons.NEVER_ALERTS]
    critical = [finding for finding in findings if finding.severity is Severity.CRITICAL]
    no_quorum = any(finding.reason == reasons.NO_QUORUM for finding in critical)
    explained = {about for finding in critical for about in (finding.object, *finding.affected) if about is not None}
    return [f for f in findings if f.severity is not Severity.UNKNOWN or not (no_quorum or f.object in explained)]


def _masked_objects(findings: Iterable[Finding]) -> set[Ref]:
    """Return the objects whose faults are masked by these findings, and whose alerts must therefore not resolve."""
    hidden = set[Ref]()
    for finding in findings:
        if finding.severity is not Severity.WARNING or finding.reason in reasons.HIDES_OTHER_FAULTS:
            hidden.update(finding.affected)
        if finding.object is not None and (
            finding.severity is Severity.UNKNOWN or finding.reason in reasons.HIDES_OTHER_FAULTS
        ):
            hidden.add(finding.object)
        # The unchecked master may be the only source of a finding about the cluster, such as a failed backup.
        if finding.severity is Severity.UNKNOWN and finding.object is not None and finding.object.kind == MASTER:
            hidden.add(CLUSTER)
    return hidden


def _absences(timers: Timers, seen: Round) -> dict[str, _Absence]:
    """Return the updated timers of the hosts that are in planned maintenance, or have only just returned."""
    now = seen.monotonic
    absences = {host: at for host, at in timers.absences.items() if now - at.last_seen < _SETTLE_AFTER_RETURN}
    for host in seen.planned:
        absences[host] = _Absence(absences[host].first_seen if host in absences else now, now)
    return absences


def _pending(timers: Timers, keys: Iterable[str], seen: Round) -> dict[str, _Pending]:
    """Advance the timers of the findings that have no open alert yet.

    A short gap does not reset a timer, because a container that keeps crashing looks healthy between crashes.
    """
    now = seen.monotonic
    pending = {
        key: timer
        for key, timer in timers.pending.items()
        if timer.last_seen == timers.at or now - timer.last_seen < _resolve_delay(seen)
    }
    elapsed = 0.0 if timers.at is None else now - timers.at
    for key in keys:
        pending[key] = _Pending(pending[key].lasted + elapsed if key in pending else 0.0, now)
    return pending


def _fired(finding: Finding, earlier: Alert | None, seen: Round) -> Alert:
    """Return a new firing alert for a finding, or a flapping alert if the finding has fired too often recently."""
    firings = (*(at for at in (earlier.firings if earlier else ()) if age(at, seen.now) < _FLAP_WINDOW), seen.now)
    return Alert(
        key_of(finding),
        outgoing(finding, container_output=seen.settings.container_output),
        len(finding.affected),
        Phase.FLAPPING if len(firings) >= _FLAP_FIRINGS else Phase.FIRING,
        firings,
        seen.now,
        notice=earlier.notice + 1 if earlier else 1,
    )


def _continued(alert: Alert, finding: Finding, seen: Round) -> Alert:
    """Update an open alert whose finding persists, and start a new notice if a message is due.

    A message is due when the finding has become critical, when the repeat interval has passed, and at most once in each
    window when a summary's numbers have changed. A reworded cause sends no message.
    """
    quiet_for = age(alert.noticed, seen.now)
    worse = finding.severity is Severity.CRITICAL and alert.finding.severity is not Severity.CRITICAL
    recounted = finding.reason == budget.HELD_BACK and finding.cause != alert.finding.cause
    news = worse or (recounted and quiet_for >= budget.WINDOW)
    if not (news or 0 < seen.settings.repeat_interval <= quiet_for) or is_silenced(finding, seen.settings, seen.now):
        return alert
    shown = outgoing(finding, container_output=seen.settings.container_output)
    return replace(_with_new_notice(alert, seen), finding=shown, affected=len(finding.affected), reminder=not news)


def _with_new_notice(alert: Alert, seen: Round) -> Alert:
    """Return the alert with a new notice, which no receiver has got yet."""
    return replace(alert, noticed=seen.now, notice=alert.notice + 1, told=(), reminder=False)


def _pruned(alerts: Mapping[str, Alert], seen: Round) -> dict[str, Alert]:
    """Drop the resolved alerts that neither delivery nor flap detection needs, and any beyond `_MAX_RESOLVED`."""

    def is_needed(alert: Alert) -> bool:
        """Whether a resolved alert must be kept, for its delivery or to detect flapping."""
        undelivered = any(map(alert.is_due, seen.receivers))
        return age(alert.noticed, seen.now) < (_UNDELIVERED_RETENTION if undelivered else _FLAP_WINDOW)

    resolved = sorted(
        (alert for alert in alerts.values() if not _is_open(alert) and is_needed(alert)),
        key=lambda alert: (bool(budget.tenant_of(alert.finding)), age(alert.noticed, seen.now)),
    )
    return {alert.key: alert for alert in (*filter(_is_open, alerts.values()), *resolved[:_MAX_RESOLVED])}
