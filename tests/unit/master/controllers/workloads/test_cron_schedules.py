"""Cron schedules across clock changes, and with extreme times."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from itertools import islice, takewhile
from typing import Any
from zoneinfo import ZoneInfo

import msgspec
import pytest

from kybern.api.helpers import schedules
from kybern.api.kinds.batch import CRON_JOBS
from kybern.api.types.workloads import CronJob
from kybern.api.validation import validate
from master.controllers.workloads import cronjobs

NOW = datetime(2026, 6, 15, 12, 0, 30, tzinfo=UTC)
# A zone, and a time in UTC at which its clocks change.
CHANGES = [
    ("Europe/Berlin", "2026-03-29T01:00"), ("Europe/Berlin", "2026-10-25T01:00"),
    ("Australia/Lord_Howe", "2026-04-04T15:00"), ("Australia/Lord_Howe", "2026-10-03T15:30"),
    ("Pacific/Chatham", "2026-04-04T14:00"), ("Pacific/Chatham", "2026-09-26T14:00"),
    ("America/Santiago", "2026-04-05T03:00"), ("America/Santiago", "2026-09-06T04:00"),
    ("Antarctica/Troll", "2026-10-25T01:00"), ("Pacific/Apia", "2011-12-30T10:00"),
]  # fmt: skip


def utc(text: str) -> datetime:
    return datetime.fromisoformat(text).replace(tzinfo=UTC)


def upcoming(schedule: str, after: datetime, zone: str | None = None, count: int = 2) -> list[str]:
    return [f"{moment:%m-%dT%H:%M}" for moment in islice(schedules.due(schedule, zone, after), count)]


@pytest.mark.parametrize(("zone", "change"), CHANGES)
def test_wildcard_schedule_follows_the_clock(zone: str, change: str) -> None:
    minutes = [utc(change) + timedelta(minutes=n) for n in range(-180, 300)]
    for schedule, step, hours in (("*/10 * * * *", 10, 1), ("*/25 */3 * * *", 25, 3)):
        local = ((m, m.astimezone(ZoneInfo(zone))) for m in minutes)
        expected = [m for m, wall in local if wall.minute % step == 0 and wall.hour % hours == 0]
        for after in minutes[:300:7]:
            due = takewhile(lambda m: m <= minutes[-1], schedules.due(schedule, zone, after))
            assert list(due) == [m for m in expected if m > after]


@pytest.mark.parametrize(("zone", "change"), CHANGES)
def test_next_run_does_not_depend_on_when_it_is_asked_for(zone: str, change: str) -> None:
    start = utc(change) - timedelta(hours=3)
    runs = list(islice(schedules.due("0,20,50 0-3,23 * * *", zone, start), 40))
    assert runs == sorted(set(runs))
    for after in (start + timedelta(minutes=n) for n in range(0, 360, 7)):
        assert next(schedules.due("0,20,50 0-3,23 * * *", zone, after)) == min(m for m in runs if m > after)


def test_daily_schedule_runs_once_in_repeated_and_skipped_hours() -> None:
    assert upcoming("30 2 * * *", utc("2026-10-24T12:00"), "Europe/Berlin") == ["10-25T00:30", "10-26T01:30"]
    assert upcoming("30 2 * * *", utc("2026-10-25T01:05"), "Europe/Berlin") == ["10-26T01:30", "10-27T01:30"]
    assert upcoming("30 2 * * *", utc("2026-03-28T12:00"), "Europe/Berlin") == ["03-29T01:00", "03-30T00:30"]


@pytest.mark.parametrize(
    ("schedule", "days"),
    [("0 0 */10 * 3", [17, 21, 24, 1]), ("0 0 * * 1/2", [17, 19, 22, 24]), ("0 0 ?,5 * 3", [17, 24, 1, 8])],
)
def test_day_fields_as_in_kubernetes(schedule: str, days: list[int]) -> None:
    assert [moment.day for moment in islice(schedules.due(schedule, None, NOW), 4)] == days


@pytest.mark.parametrize("schedule", ["0 0 * * 1#2/2", "0 0 32 * *", "0 0 * 13 *", "0 0 *,x * *", "* * *"])
def test_invalid_schedule(schedule: str) -> None:
    assert schedules.check(schedule)


def test_long_schedule_is_refused_unless_unchanged() -> None:
    document = {"metadata": {"name": "a"}, "spec": {"schedule": "1," * 600 + "1 * * * *"}}
    assert "spec.schedule" in [cause.field for cause in validate(CRON_JOBS, document, None)]
    assert "spec.schedule" not in [cause.field for cause in validate(CRON_JOBS, document, document)]


def cron_job(schedule: str, last: str, **spec: Any) -> CronJob:
    return msgspec.convert({"spec": {"schedule": schedule, **spec}, "status": {"lastScheduleTime": last}}, CronJob)


@pytest.mark.parametrize("zone", ["Pacific/Kiritimati", "America/Los_Angeles"])
@pytest.mark.parametrize("schedule", ["* * * * *", "@every 1m", "0 0 31 2 *"])
@pytest.mark.parametrize("deadline", [None, 2**63 - 1])
def test_extreme_last_schedule_time(zone: str, schedule: str, deadline: int | None) -> None:
    latest = None if "31" in schedule else NOW.replace(second=0)
    for last, expected in (("0001-01-01T00:00:00Z", latest), ("9999-12-31T23:59:59Z", None)):
        due = cronjobs.due(cron_job(schedule, last, timeZone=zone, startingDeadlineSeconds=deadline), NOW)
        assert due.moment == expected
        assert due.following is None or due.following > NOW


def test_latest_of_many_missed_runs_is_found_in_few_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    steps, real = [], schedules.due

    def counting(*arguments: Any) -> Any:
        for moment in real(*arguments):
            steps.append(moment)
            yield moment

    monkeypatch.setattr(schedules, "due", counting)
    assert cronjobs.due(cron_job("* * * 1 *", "2020-01-01T00:00:00Z"), NOW).moment == utc("2026-01-31T23:59")
    assert len(steps) < 200
