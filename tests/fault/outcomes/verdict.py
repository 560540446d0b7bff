"""Decides whether the findings tell the truth about what works. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

# Seconds within which a broken thing must work again or be named, and a finding must go once all works.
LIMIT = 90.0
# What piles up is counted for this long before it passes for steady. That is more than a probe's usual period.
_STEADY = 15.0
_CONTROL_PLANE = ("cluster/", "store/", "storemember/", "master/")


class Verdict(StrEnum):
    WORKS = "works"
    NAMED = "named"
    SILENT = "SILENT"
    PILES_UP = "PILES UP"
    FALSE_FINDING = "FALSE FINDING"

    @property
    def is_wrong(self) -> bool:
        return self not in (Verdict.WORKS, Verdict.NAMED)


@dataclass(frozen=True)
class Outage:
    """Something that does not work. A finding names it by one of `subjects`, each a prefix of `kind/name`."""

    what: str
    error: str
    subjects: tuple[str, ...]


@dataclass(frozen=True)
class Finding:
    """`subjects` are its object and what it lists as affected, each as `kind/name`."""

    text: str
    subjects: tuple[str, ...]

    @classmethod
    def parse(cls, document: Mapping[str, Any]) -> Finding:
        refs = [document.get("object") or {"kind": "Cluster", "name": "cluster"}, *document.get("affected", ())]
        subjects = tuple(f"{ref['kind'].lower()}/{ref['name']}" for ref in refs)
        return cls(f"{document['reason']} {' '.join(subjects)}: {document['cause']}", subjects)

    def names(self, outage: Outage) -> bool:
        return any(subject.startswith(outage.subjects) for subject in self.subjects)


@dataclass(frozen=True)
class Round:
    """One look at the lab, `at` seconds after the fault."""

    at: float
    outages: Sequence[Outage]
    findings: Sequence[Finding]
    # How many there are of each thing that could pile up.
    counts: Mapping[str, int]


def subjects_of_host(host: str) -> tuple[str, ...]:
    """How findings refer to a host of the lab."""
    return _CONTROL_PLANE if host.startswith("m") else (f"node/{host}",)


def unnamed(look: Round) -> list[Outage]:
    return [outage for outage in look.outages if not any(finding.names(outage) for finding in look.findings)]


def judge(rounds: Sequence[Round]) -> Verdict | None:
    """The verdict on a fault, or None while it is not certain."""
    last = rounds[-1]
    if len(rounds) < 2:
        return None
    if _silent(rounds):
        return Verdict.SILENT
    if last.at >= LIMIT and piling_up(rounds):
        return Verdict.PILES_UP
    if last.outages:
        return Verdict.NAMED if not unnamed(last) and (last.at >= LIMIT or _is_steady(rounds)) else None
    # One good round may be luck, or lie between two crashes.
    return None if rounds[-2].outages else Verdict.WORKS


def judge_recovery(rounds: Sequence[Round]) -> Verdict | None:
    """The verdict once a fault is undone, or None while something is broken or a finding may still go."""
    last = rounds[-1]
    if last.outages:
        return None
    if not last.findings:
        return Verdict.WORKS
    broken_until = max((look.at for look in rounds if look.outages), default=0.0)
    return Verdict.FALSE_FINDING if last.at - broken_until >= LIMIT else None


def piling_up(rounds: Sequence[Round]) -> list[str]:
    """The things whose lowest count has risen from each quarter of the time to the next. A burst ends sooner."""
    end = rounds[-1].at
    quarters = [[look for look in rounds if n * end / 4 <= look.at <= (n + 1) * end / 4] for n in range(4)]
    piles = []
    for thing in rounds[-1].counts:
        lows = [min((look.counts.get(thing, 0) for look in quarter), default=0) for quarter in quarters]
        if lows == sorted(set(lows)):
            piles.append(thing)
    return piles


def _silent(rounds: Sequence[Round]) -> bool:
    """Whether an outage began LIMIT ago, has been there in most rounds since, and is unnamed in two rounds in a row."""
    since = rounds[-1].at - LIMIT
    old = {outage.what for look in rounds if look.at <= since for outage in look.outages}
    recent = [{outage.what for outage in look.outages} for look in rounds if look.at >= since]
    lasting = {what for what in old if sum(what in broken for broken in recent) > len(recent) / 2}
    return bool(lasting.intersection(*({outage.what for outage in unnamed(look)} for look in rounds[-2:])))


def _is_steady(rounds: Sequence[Round]) -> bool:
    """Whether no count has reached a new height for a while."""
    last = rounds[-1]
    earlier = [look.counts for look in rounds if look.at <= last.at - _STEADY]
    return all(any(count <= counts.get(thing, 0) for counts in earlier) for thing, count in last.counts.items())
