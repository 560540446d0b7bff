"""The verdicts of `tests.fault.outcomes`, on made-up rounds."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest

from tests.fault.outcomes.prober import Document, workload_outages
from tests.fault.outcomes.verdict import Finding, Outage, Round, Verdict, judge, judge_recovery

SITE = Outage("the site on n1", "timed out", ("ingress/web", "node/n1"))
DB = Outage("statefulset/db", "0 of 1 pods are ready", ("statefulset/db", "pod/db-"))


def finding(about: str, *affected: str) -> Finding:
    refs = [dict(zip(("kind", "name"), ref.split("/"), strict=True)) for ref in (about, *affected)]
    return Finding.parse({"reason": "Any", "cause": "Any.", "object": refs[0], "affected": refs[1:]})


def first_verdict(
    outages: Callable[[int], Sequence[Outage]],
    findings: Callable[[int], Sequence[Finding]] = lambda _: [],
    processes: Callable[[int], int] = lambda _: 30,
    decide: Callable[[Sequence[Round]], Verdict | None] = judge,
) -> tuple[Verdict, int] | None:
    """With a round every two seconds: the verdict, and the second at which it falls."""
    rounds = []
    for at in range(0, 300, 2):
        rounds.append(Round(at, outages(at), findings(at), {"processes": processes(at)}))
        if verdict := decide(rounds):
            return verdict, at
    return None


def test_a_harmless_or_healed_fault_ends_after_two_good_rounds() -> None:
    assert first_verdict(lambda _: []) == (Verdict.WORKS, 2)
    assert first_verdict(lambda at: [SITE] * (at < 80)) == (Verdict.WORKS, 82)


def test_an_outage_without_a_finding_is_silent_after_90_seconds() -> None:
    assert first_verdict(lambda _: [SITE]) == (Verdict.SILENT, 90)
    assert first_verdict(lambda _: [SITE], lambda at: [finding("Node/n1")] * (at > 90)) == (Verdict.SILENT, 90)


def test_single_good_rounds_do_not_hide_an_outage() -> None:
    assert first_verdict(lambda at: [SITE] * (at % 20 != 4)) == (Verdict.SILENT, 90)


def test_two_short_outages_90_seconds_apart_are_not_one_long_one() -> None:
    assert first_verdict(lambda at: [SITE] if at < 10 or 86 < at < 100 else [DB] * (at <= 86)) == (Verdict.WORKS, 102)


def test_an_outage_that_begins_late_has_its_own_90_seconds() -> None:
    assert first_verdict(lambda at: [SITE] if at < 60 else [DB]) == (Verdict.SILENT, 150)


@pytest.mark.parametrize(
    ("findings", "verdict"),
    [
        ([finding("Node/n1", "StatefulSet/db")], Verdict.NAMED),
        ([finding("Ingress/web"), finding("Pod/db-0")], Verdict.NAMED),
        ([finding("Node/n1")], Verdict.SILENT),
        ([finding("Node/n2", "StatefulSet/db")], Verdict.SILENT),
    ],
)
def test_findings_must_name_every_outage(findings: list[Finding], verdict: Verdict) -> None:
    second = 16 if verdict is Verdict.NAMED else 90
    assert first_verdict(lambda _: [SITE, DB], lambda _: findings) == (verdict, second)


def test_a_finding_does_not_excuse_what_piles_up_but_a_burst_is_no_pile() -> None:
    def named(at: int) -> list[Finding]:
        return [finding("Pod/db-0")] * (at >= 30)

    assert first_verdict(lambda _: [DB], named, lambda at: at // 10) == (Verdict.PILES_UP, 90)
    assert first_verdict(lambda _: [DB], named, lambda at: min(at, 30)) == (Verdict.NAMED, 46)


def test_a_finding_must_go_within_90_seconds_after_all_works_again() -> None:
    def recovery(finding_until: int, broken_until: int) -> tuple[Verdict, int] | None:
        return first_verdict(
            lambda at: [SITE] * (at <= broken_until),
            lambda at: [finding("Node/n1")] * (at <= finding_until),
            decide=judge_recovery,
        )

    assert recovery(100, 20) == (Verdict.WORKS, 102)
    assert recovery(300, 20) == (Verdict.FALSE_FINDING, 110)
    assert recovery(0, 300) is None


def test_the_prober_sees_short_workloads_and_a_cronjob_whose_runs_hang() -> None:
    def document(kind: str, name: str, spec: Document, **status: object) -> Document:
        metadata = {"name": name, "creationTimestamp": "1970-01-01T00:00:00Z", "ownerReferences": [{}]}
        return {"kind": kind, "metadata": metadata, "spec": spec, "status": {"observedGeneration": 1, **status}}

    objects = [
        document("Deployment", "full", {"replicas": 2}, readyReplicas=2),
        document("Deployment", "short", {"replicas": 2}, readyReplicas=1),
        document("DaemonSet", "empty", {}, desiredNumberScheduled=2),
        document("CronJob", "tick", {}, lastSuccessfulTime="earlier"),
        document("Job", "tick-1", {}),
    ]
    short = ["deployment/short", "daemonset/empty"]
    assert [outage.what for outage in workload_outages(objects, 2, now=5)] == short
    assert [outage.what for outage in workload_outages(objects, 2, now=30)] == [*short, "cronjob/tick"]
