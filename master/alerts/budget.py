"""Rate limits for alerts: for each tenant namespace, and for each reason among the cluster's own findings. Pure.

A finding over the limit stays pending, is counted in a summary alert, and is sent later.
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
# The limits for each group: new alerts within the window, and alerts that fire at the same time.
MAX_NEW = 10
MAX_OPEN = 30
# The same limits for all tenants together. They apply separately to all of the cluster's own alerts.
MAX_NEW_IN_ALL = 100
MAX_OPEN_IN_ALL = 300
# Beyond this many new alerts in total, only groups without a recent alert may raise an alert, so that a few namespaces
# cannot use up the whole budget.
_RESERVE_FROM = 50
_Group = tuple[str, str, bool]


def tenant_of(finding: Finding) -> str:
    """Return the namespace whose alert budget a finding uses, or an empty string for the cluster's own findings."""
    namespace = namespace_of(finding)
    return "" if namespace == "kube-system" else namespace


def admit(ripe: Iterable[Finding], alerts: Collection[Alert], now: datetime) -> tuple[list[Finding], list[Finding]]:
    """Apply the rate limits. Return the findings that become alerts now, and summaries of the findings held back.

    Groups are served round-robin, starting with the group that has the fewest recent alerts.
    """
    new, open_, new_in_all, open_in_all = Counter[_Group](), Counter[_Group](), Counter[bool](), Counter[bool]()

    def charge(finding: Finding, firings: int, *, is_open: bool) -> None:
        """Count an alert's recent firings, and whether it is open, against its group's limits and the total limits."""
        group = _group(finding)
        new[group] += firings
        new_in_all[bool(group[0])] += firings
        if is_open:
            open_[group] += 1
            open_in_all[bool(group[0])] += 1

    for alert in alerts:
        if alert.finding.reason != HELD_BACK:
            recent = sum(age(moment, now) < WINDOW for moment in alert.firings)
            charge(alert.finding, recent, is_open=alert.phase is not Phase.RESOLVED)
    admitted, held = [], defaultdict[str, list[Finding]](list)
    for finding in _round_robin(ripe, new.copy()):
        group = _group(finding)
        tenants = bool(group[0])
        if new[group] >= MAX_NEW or open_[group] >= MAX_OPEN:
            held[group[0]].append(finding)
        elif (
            new_in_all[tenants] >= (_RESERVE_FROM if new[group] else MAX_NEW_IN_ALL)
            or open_in_all[tenants] >= MAX_OPEN_IN_ALL
        ):
            # These findings share one summary, so that a thousand namespaces do not send a thousand summaries.
            held[""].append(finding)
        else:
            admitted.append(finding)
            charge(finding, 1, is_open=True)
    return admitted, [_summary(namespace, findings) for namespace, findings in held.items()]


def _group(finding: Finding) -> _Group:
    """Return the key of a finding's budget: the tenant, the reason if there is no tenant, and whether it is critical.

    Warnings have a separate budget, so that they cannot delay a critical alert.
    """
    tenant = tenant_of(finding)
    return tenant, "" if tenant else finding.reason, finding.severity is Severity.CRITICAL


def _round_robin(findings: Iterable[Finding], used: Counter[_Group]) -> list[Finding]:
    """Order findings round-robin by group. `used` counts the turns that each group has had, and is updated."""
    turns = []
    for finding in findings:
        group = _group(finding)
        used[group] += 1
        turns.append(((used[group], not group[2]), finding))
    return [finding for _, finding in sorted(turns, key=lambda turn: turn[0])]


def _summary(namespace: str, held: Sequence[Finding]) -> Finding:
    """Return a finding that counts the findings which the rate limits have held back."""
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
