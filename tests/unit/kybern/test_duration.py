"""Durations in flags and files, and kubectl's ages."""

import pytest

from kybern.duration import format_age, parse_duration


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("0", 0), ("250us", 0.00025), ("500ms", 0.5), ("1.5s", 1.5), ("1h30m", 5400), ("2d", 172800), ("1d1s", 86401)],
)
def test_parse_duration(text: str, seconds: float) -> None:
    assert parse_duration(text) == pytest.approx(seconds)


@pytest.mark.parametrize("text", ["", "5", "s", "-1s", "1h 30m", "1w", "1.s", "1s\n", "1h30"])
def test_a_malformed_duration_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration(text)


@pytest.mark.parametrize(
    ("seconds", "age"),
    {
        -2: "<invalid>", -1: "0s", 0: "0s", 119: "119s", 120: "2m", 150: "2m30s", 601: "10m", 10799: "179m",
        10800: "3h", 18061: "5h1m", 172800: "2d", 180000: "2d2h",
    }.items(),
)  # fmt: skip
def test_format_age_as_kubectl(seconds: float, age: str) -> None:
    assert format_age(seconds) == age
