"""Which master a connection goes to."""

from __future__ import annotations

from lab.cluster.load_balancer import FAILURE_THRESHOLD, Backend, order


def backend(name: str, *probes: bool) -> Backend:
    observed = Backend(name)
    for answered in probes:
        observed.observe(answered=answered)
    return observed


def test_backend_is_healthy_after_its_first_successful_probe() -> None:
    master = Backend("m1")
    assert [master.observe(answered=True), master.observe(answered=True)] == [True, False]
    assert [Backend("m2").serving, master.serving] == [False, True]


def test_a_backend_is_unhealthy_at_the_failure_threshold() -> None:
    assert backend("m1", True, *([False] * (FAILURE_THRESHOLD - 1))).serving
    assert not backend("m1", True, *([False] * FAILURE_THRESHOLD)).serving


def test_a_successful_probe_resets_the_failures() -> None:
    master = backend("m1", True, *([False] * (FAILURE_THRESHOLD - 1)), True, *([False] * (FAILURE_THRESHOLD - 1)))
    assert master.serving


def test_new_connections_go_to_the_least_loaded_healthy_backend() -> None:
    serving, busy, lost = backend("m1", True), backend("m2", True), Backend("m3")
    assert [b.name for b in order([lost, busy, serving], {"m2": 4, "m1": 1})] == ["m1", "m2", "m3"]


def test_a_master_that_has_just_failed_comes_after_those_that_have_not() -> None:
    shaky, busy = backend("m1", True, False), backend("m2", True)
    assert [b.name for b in order([shaky, busy], {"m2": 10})] == ["m2", "m1"]


def test_unhealthy_backends_are_tried_last() -> None:
    assert {b.name for b in order([Backend("m1"), Backend("m2")], {})} == {"m1", "m2"}
