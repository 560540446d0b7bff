"""Use over time against a plain model, and its bounds."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from master.usage.history import TIERS, History, Subject, decode, encode
from master.usage.rates import ResourceUsage

WEB, DB = Subject("default", "web"), Subject("default", "db")
BEGIN = 1_800_000_000 // 900 * 900


def cpu(history: History, subject: Subject, window: str) -> list[float | None]:
    (series,) = history.series([subject], TIERS[window])
    return list(series.values["cpu"])


@given(st.lists(st.floats(0, 1e14), min_size=1))
def test_two_bytes_are_exact_to_a_tenth_of_a_percent(values: list[float]) -> None:
    table = np.array([[v * 1e-6, v, v, v] for v in values])
    # Beside what is much smaller than the unit.
    np.testing.assert_allclose(decode(encode(table)), table, rtol=1e-3, atol=1.0)


def test_missing_sample_is_not_zero() -> None:
    decoded = decode(encode(np.array([[0.0, np.nan, 0.0, np.nan]])))
    assert decoded[0, 0] == 0
    assert np.isnan(decoded[0, 1])


@given(st.dictionaries(st.integers(0, 40 * 60), st.floats(0.001, 64), min_size=1, max_size=200), st.integers(0, 59))
def test_every_window_has_the_means_of_what_was_recorded(minutes: dict[int, float], second: int) -> None:
    history = History[Subject]()
    for minute in sorted(minutes):
        history.record([(WEB, ResourceUsage(minutes[minute], 0))], BEGIN + minute * 60 + second)
    newest = max(minutes)
    # The present minute is complete when the next one has begun.
    history.record([(DB, ResourceUsage(0, 0))], BEGIN + (newest + 1) * 60)
    for window, tier in TIERS.items():
        start = (history.start(tier) - BEGIN) // 60
        for index, value in enumerate(cpu(history, WEB, window)):
            first = start + index * tier.minutes
            within = [minutes[m] for m in range(first, first + tier.minutes) if m in minutes]
            assert value == (pytest.approx(sum(within) / len(within), rel=3e-3) if within else None)


def test_current_minute_is_omitted_until_all_nodes_have_reported() -> None:
    history = History[Subject]()
    history.record([(WEB, ResourceUsage(1, 0))], BEGIN)
    history.record([(WEB, ResourceUsage(2, 0))], BEGIN + 60)
    assert cpu(history, WEB, "1h")[-2:] == [None, 1]
    assert cpu(history, WEB, "24h")[-1] == 1


def test_deleted_subjects_are_evicted_and_live_ones_are_not() -> None:
    history = History[Subject](most=2)
    history.record([(WEB, ResourceUsage(1, 0)), (DB, ResourceUsage(1, 0))], BEGIN)
    history.record([(DB, ResourceUsage(1, 0)), (Subject("", "new"), ResourceUsage(1, 0))], BEGIN + 60)
    assert (set(history.subjects()), history.left_out) == ({WEB, DB}, 1)
    for minute in range(2, 5):
        history.record([(DB, ResourceUsage(1, 0)), (Subject("", "new"), ResourceUsage(3, 0))], BEGIN + 60 * minute)
    assert (set(history.subjects()), history.left_out) == ({Subject("", "new"), DB}, 0)
    # Nothing of the one before is left in the row.
    assert [v for v in cpu(history, Subject("", "new"), "1h") if v] == [pytest.approx(3, rel=1e-3)]


def test_a_day_after_its_end_a_pod_is_forgotten() -> None:
    history = History[Subject]()
    history.record([(WEB, ResourceUsage(1, 0))], BEGIN)
    for hour in range(1, 26):
        history.record([(DB, ResourceUsage(1, 0))], BEGIN + hour * 3600)
    assert set(history.subjects()) == {DB}


def test_clock_rollback_resets_the_history() -> None:
    history = History[Subject]()
    history.record([(WEB, ResourceUsage(1, 0))], BEGIN)
    history.record([(DB, ResourceUsage(1, 0))], BEGIN - 3600)
    assert (set(history.subjects()), history.since) == ({DB}, BEGIN - 3600)


def test_memory_limit() -> None:
    history = History[Subject]()
    for at in range(0, 17_000, 1000):
        history.record([(Subject("default", str(at + n)), ResourceUsage(1, 1, 1, 1)) for n in range(1000)], BEGIN)
    assert history.left_out == 1000
    assert sum(codes.nbytes for codes in history._codes.values()) < 30e6
