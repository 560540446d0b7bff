"""The verdict of the churn."""

from tests.fault.churn.levels import MAX_GROWTH, level_and_growth


def test_memory_that_grew_early_and_has_peaks_is_level():
    samples = [100 + min(minute, 70) + 40 * (minute % 7 == 0) for minute in range(120)]
    assert level_and_growth(samples) == (170, 1.0)


def test_a_leak_of_a_quarter_megabyte_a_minute_is_growth():
    assert level_and_growth([100 + minute / 4 for minute in range(120)])[1] > MAX_GROWTH
