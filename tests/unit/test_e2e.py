"""What `make conformance` selects, and what it makes of ginkgo's log."""

from __future__ import annotations

import re

import pytest

from tests.e2e import results, selection

PLAIN = "[sig-apps] Job should delete a job [Conformance]"
TAINT = "[k8s.io] NoExecuteTaintManager [Serial] removing taint cancels eviction [Disruptive] [Conformance]"
OUTSIDE = [
    "[sig-network] Networking should provide Internet connection for containers [Feature:Networking-IPv4]",
    "[sig-network] Networking Granular Checks: Services should function for node-Service: http",
    "[sig-network] DNS should provide DNS for the cluster [Provider:GCE]",
    "[sig-network] Services should work after restarting kube-proxy [Disruptive]",
    "[sig-apps] DaemonRestart [Disruptive] Controller Manager should not create/delete replicas across restart",
    "[sig-auth] Metadata Concealment should run a check-metadata-concealment job to completion",
]
END = "\nRan 2 of 5667 Specs in 1 seconds\n"


@pytest.mark.parametrize("unsafe_only", [False, True])
def test_tests_that_leave_the_lab_are_always_excluded(unsafe_only: bool) -> None:
    excluded = selection.exclusions("docker", unsafe_only=unsafe_only)
    selected = selection.select([PLAIN, TAINT, *OUTSIDE], ".", "", excluded)
    assert {name for name, exclusion in selected.items() if exclusion is None} == {PLAIN, TAINT}


def test_batches_fit_into_an_argument_and_match_only_their_tests() -> None:
    names = [f"[sig-a] (b) {'c' * 200} {number}" for number in range(1500)]
    batches = selection.batches(names)
    assert sorted(name for batch in batches for name in batch) == sorted(names)
    assert all(len(selection.focus_on(batch)) <= selection.MAX_PATTERN_BYTES for batch in batches)
    pattern = re.compile(selection.focus_on(names[1:2]))
    assert [name for name in names if pattern.search(f"Kubernetes e2e suite [Top Level] {name}")] == names[1:2]


def test_outcomes_of_a_log() -> None:
    log = '{"msg":"PASSED a \\"b\\"","total":-1}\n•{"msg":"FAILED c","failures":["c"]}\n{"msg":"PASSED c"}'
    names = ['a "b"', "c", "d"]
    assert list(results.outcomes(log + END, names).values()) == ["passed", "failed", "skipped"]
    for ending in ("", "\nReceived interrupt." + END, "\nFailure [6.2 seconds]\n[BeforeSuite] BeforeSuite" + END):
        assert results.outcomes(log + ending, names)["d"] == "not run"


@pytest.mark.parametrize(
    ("name", "outcome", "success"),
    [("b", "failed", False), ("b", "not run", False), (PLAIN, "skipped", False), ("b", "skipped", True)],
)
def test_success_of_a_run(name: str, outcome: str, success: bool) -> None:
    assert results.succeeded({"a": "passed", name: outcome}) == success
    assert not results.succeeded({name: outcome})
