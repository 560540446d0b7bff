"""Limits how many alerts one namespace, or one kind of the cluster's own trouble, may raise. Pure.

What does not fit stays pending, is counted in a summary, and gets its turn later.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime

from kybern.config.rules.alerts import namespace_of
from kybern.findings import CLUSTER, Finding, Next, Ref, Severity
from kybern.formatting import count, several
from kybern.reasons import ALERTS_HELD_BACK
from master.alerts.model import Alert, Phase, age

HELD_BACK = ALERTS_HELD_BACK
WINDOW = 600.0
# For each group: new alerts within the window, and alerts that fire at one time.
MAX_NEW, MAX_OPEN = 10, 30
# The same for all tenants together, and apart from them for the cluster's own.
MAX_NEW_IN_ALL, MAX_OPEN_IN_ALL = 100, 300
# From here on, only a group without a recent alert gets one, so a few namespaces cannot use up everything.
_RESERVE_FROM = 50
_Group = tuple[str, str, bool]


def tenant_of(finding: Finding) -> str:
    """The namespace that pays for a finding; empty for the cluster's own."""
    namespace = namespace_of(finding)
    return "" if namespace == "kube-system" else namespace


def admit(ripe: Iterable[Finding], alerts: Collection[Alert], now: datetime) -> tuple[list[Finding], list[Finding]]:
    """The findings that become alerts now, and summaries of the others. Groups take turns, the quietest first."""
    new, open_, new_in_all, open_in_all = Counter[_Group](), Counter[_Group](), Counter[bool](), Counter[bool]()

    def charge(finding: Finding, firings: int, *, is_open: bool) -> None:
        group = _group(finding)
        new[group] += firings
        open_[group] += is_open
        new_in_all[bool(group[0])] += firings
        open_in_all[bool(group[0])] += is_open

    for alert in alerts:
        if alert.finding.reason != HELD_BACK:
            recent = sum(age(moment, now) < WINDOW for moment in alert.firings)
            charge(alert.finding, recent, is_open=alert.phase is not Phase.RESOLVED)
    admitted, held = [], defaultdict[str, list[Finding]](list)
    for finding in _in_turns(ripe, new.copy()):
        group = _group(finding)
        tenants = bool(group[0])
        if new[group] >= MAX_NEW or open_[group] >= MAX_OPEN:
            held[group[0]].append(finding)
        elif (
            new_in_all[tenants] >= (_RESERVE_FROM if new[group] else MAX_NEW_IN_ALL)
            or open_in_all[tenants] >= MAX_OPEN_IN_ALL
        ):
            # One summary for all: a thousand namespaces must not send a thousand.
            held[""].append(finding)
        else:
            admitted.append(finding)
            charge(finding, 1, is_open=True)
    return admitted, [_summary(namespace, findings) for namespace, findings in held.items()]


def _group(finding: Finding) -> _Group:
    """Warnings have a budget of their own, so that they cannot keep anything critical waiting."""
    tenant = tenant_of(finding)
    return tenant, "" if tenant else finding.reason, finding.severity is Severity.CRITICAL


def _in_turns(findings: Iterable[Finding], used: Counter[_Group]) -> list[Finding]:
    turns = []
    for finding in findings:
        group = _group(finding)
        used[group] += 1
        turns.append(((used[group], not group[2]), finding))
    return [finding for _, finding in sorted(turns, key=lambda turn: turn[0])]


def _summary(namespace: str, held: Sequence[Finding]) -> Finding:
    reasons = Counter(finding.reason for finding in held)
    which = several([f"{number} × {reason}" for reason, number in sorted(reasons.items(), key=lambda r: (-r[1], r[0]))])
    where = f" in namespace {namespace}" if namespace else ""
    critical = any(finding.severity is Severity.CRITICAL for finding in held)
    return Finding(
        HELD_BACK,
        f"Too many alerts{where}, so {count(len(held), 'more finding')} got no message: {which}.",
        Next("See all of them", "kybern alert list"),
        Ref("Namespace", namespace) if namespace else CLUSTER,
        severity=Severity.CRITICAL if critical else Severity.WARNING,
        affected=tuple(finding.object for finding in held if finding.object is not None),
    )
