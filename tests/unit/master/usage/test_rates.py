"""Use between two readings."""

from __future__ import annotations

import pytest

from master.usage.rates import ResourceUsage, Span
from tests.unit.master.usage.readings import MIB, reading, running


def cpu(span: Span, name: str) -> float | None:
    pod_usage = span.pod("default", name)
    return pod_usage.containers[0].cpu if pod_usage is not None else None


def test_a_node_and_a_pod_between_two_readings() -> None:
    span = Span(reading(100, running("a", 50), cores=2), reading(115, running("a", 53, received=1500), cores=2))
    assert tuple(span.node()) == pytest.approx((2, 512 * MIB, 1000, 10), rel=1e-3)
    assert cpu(span, "a") == pytest.approx(0.2)
    assert tuple(dict(span.means(lambda pod: (pod.namespace, pod.pod)))["default", "a"]) == pytest.approx(
        (0.2, 10 * MIB, 100, 100)
    )


def test_a_container_that_began_since_counts_from_its_start_once_it_is_ten_seconds_old() -> None:
    before = reading(100, running("again", 400))
    after = reading(
        115, running("old", 3, started=103), running("young", 3, started=108), running("again", 6, started=103)
    )
    span = Span(before, after)
    pod_usage = span.pod("default", "old")
    assert pod_usage is not None
    assert (pod_usage.window, pod_usage.containers[0].cpu) == pytest.approx((12, 0.25))
    assert cpu(span, "young") is None
    assert cpu(span, "again") == pytest.approx(0.5)
    # The mean of a minute has it all the same: it was used.
    assert dict(span.means(lambda pod: (pod.namespace, pod.pod)))["default", "young"].cpu == pytest.approx(0.2)


def test_first_sample_is_not_counted_as_a_burst() -> None:
    span = Span(reading(100), reading(115, running("missed", 1000, started=5, received=10**9)))
    assert cpu(span, "missed") is None
    assert dict(span.means(lambda pod: (pod.namespace, pod.pod))) == {
        ("default", "missed"): ResourceUsage(0, 10 * MIB, None, None)
    }


def test_pods_without_an_interface_of_their_own_have_no_traffic() -> None:
    span = Span(reading(100, running("host", 1, received=None)), reading(115, running("host", 1, received=None)))
    assert dict(span.means(lambda pod: (pod.namespace, pod.pod)))["default", "host"][2:] == (None, None)


def test_restarted_node_has_no_rates_yet() -> None:
    assert not Span(reading(100, cores=2), reading(115, cores=1)).good
    assert not Span(reading(100), reading(100)).good
