"""A daemon's own findings: when they count, and when they end."""

from kybern.findings import Finding, Next, Ref
from kybern.problems import Problems
from kybern.reasons import FindingReason


def finding(cause="it fails", about=None):
    return Finding(FindingReason("Fails"), cause, Next("Repair it"), about)


def test_a_finding_counts_from_its_first_report_and_has_the_latest_cause():
    now = 0
    problems = Problems(lambda: now)
    problems.report(finding("first"), after=10)
    now = 9
    problems.report(finding("second"), after=10)
    assert problems.current() == []
    now = 10
    assert problems.current() == [finding("second")]


def test_resolving_ends_only_the_finding_of_that_object():
    problems, pod = Problems(), Ref("Pod", "web", "shop")
    problems.report(finding())
    problems.report(finding(about=pod))
    problems.resolve("Fails", pod)
    assert problems.current() == [finding()]


def test_a_finding_that_has_run_out_begins_anew():
    now = 0
    problems = Problems(lambda: now)
    problems.report(finding(), after=5, ttl=20)
    now = 21
    problems.report(finding(), after=5, ttl=20)
    assert problems.current() == []
    now = 26
    assert problems.current() == [finding()]
    now = 41
    assert problems.current() == []
