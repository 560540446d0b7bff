"""The time window for reboots."""

from __future__ import annotations

from datetime import datetime

import pytest

from kybern.config import settings
from kybern.config.models import Cluster, Reboots
from kybern.config.rules.reboots import next_window

BERLIN = "Europe/Berlin"


@pytest.mark.parametrize(
    ("reboots", "now", "start", "end"),
    [
        # 2030-01-05 is a Saturday.
        (Reboots("03:00-05:00"), "01-05T05:00", "01-06T03:00", "01-06T05:00"),
        (Reboots("22:00-2:00", ["Sat"]), "01-06T01:00", "01-05T22:00", "01-06T02:00"),
        (Reboots("22:00-02:00", ["sat"]), "01-05T01:00", "01-05T22:00", "01-06T02:00"),
        (Reboots("00:00-24:00", ["sun"], BERLIN), "01-05T23:30", "01-05T23:00", "01-06T23:00"),
        # Clocks go forward on 03-31, and back on 10-27.
        (Reboots("02:00-03:00", ["sun"], BERLIN), "03-25T00:00", "04-07T00:00", "04-07T01:00"),
        (Reboots("01:00-04:00", ["sun"], BERLIN), "10-26T00:00", "10-26T23:00", "10-27T03:00"),
    ],
)
def test_the_window_that_is_open_or_next(reboots: Reboots, now: str, start: str, end: str) -> None:
    moment, *window = (datetime.fromisoformat(f"2030-{text}Z") for text in (now, start, end))
    assert next_window(reboots, moment) == tuple(window)


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(("hours", text) for text in ("3-5", "03:00-03:00", "03:00-24:30", "24:00-01:00", "03:00-05:00\n")),
        ("days", ["saturday"]),
        *(("time_zone", text) for text in ("Mars/Base", "../etc/passwd", "Europe", "", "a\0")),
        ("timeout", 0),
    ],
)
def test_a_wrong_value_is_refused_with_its_field(field: str, value: object) -> None:
    with pytest.raises(ValueError, match=rf"^reboots\.{field}: "):
        settings.check_change(Cluster(), Cluster(), settings.overlay(Cluster(), {"reboots": {field: value}}))
