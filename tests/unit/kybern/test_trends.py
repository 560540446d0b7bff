from unittest.mock import ANY

import pytest

from kybern.trends import DAY, SAMPLE_INTERVAL, Forecast, Sample, forecast, is_due, with_sample


def history(days, used, parts=lambda _: {}):
    samples = list[Sample]()
    for step in range(int(days * 4) + 1):
        samples = with_sample(samples, Sample(step * SAMPLE_INTERVAL, used(step / 4), parts(step / 4)))
    return samples


def test_steady_growth_is_announced_two_weeks_ahead():
    samples = history(30, lambda day: int(100 * day))
    assert forecast(samples, 1401) is None
    soon, full = forecast(samples, 1399), forecast(samples, -5)
    assert soon
    assert full
    assert (soon.when, soon.per_day, full.when) == ("in about 14 days", 100, "within a day")
    assert len(samples) == 37


@pytest.mark.parametrize("days", range(12))
def test_a_single_step_is_no_trend(days):
    assert forecast(history(days, lambda day: 1000 * (day > 1)), 1) is None


@pytest.mark.parametrize("days", range(14, 21))
def test_a_weekend_hides_no_trend(days):
    assert forecast(history(days, lambda day: int(100 * (5 * (day // 7) + min(day % 7, 5)))), 400)


def test_one_day_says_nothing():
    assert forecast(history(1.75, lambda day: int(100 * day)), 1) is None


@pytest.mark.parametrize(("share", "part"), [(80, "db"), (10, "")])
def test_the_part_that_grows_is_named_and_not_the_largest(share, part):
    samples = history(5, lambda day: int(100 * day), lambda day: {"archive": 10_000, "db": int(share * day)})
    assert forecast(samples, 100) == Forecast(ANY, 100, part)


@pytest.mark.parametrize("jump", [-400 * DAY, 3 * DAY, 400 * DAY])
def test_the_history_begins_anew_after_a_jump_of_the_clock(jump):
    samples = history(5, int)
    new = Sample(samples[-1].time + jump, 5)
    assert is_due(samples, new.time)
    assert with_sample(samples, new) == [new]


def test_what_is_full_and_does_not_grow_has_no_forecast():
    assert forecast(history(5, lambda _: 100), 0) is None
