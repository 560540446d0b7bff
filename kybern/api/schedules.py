"""When CronJobs are due: five fields as in crontab(5), a word such as `@hourly`, or `@every 90m`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from kybern.clock import parse_duration

_WORDS = {
    "@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *",
}  # fmt: skip
_LONGEST_INTERVAL = timedelta(days=36500)


def check(schedule: str) -> str:
    """What is wrong with a schedule; empty when nothing is."""
    try:
        if _interval(schedule) is None:
            _parsed(schedule, datetime(2024, 1, 1, tzinfo=UTC))
    except (CronSimError, ValueError) as error:
        return str(error) or "is not a schedule"
    return ""


def _interval(schedule: str) -> timedelta | None:
    """The interval of an `@every` schedule; at least a minute, since Jobs are named after their minute."""
    word, _, duration = schedule.strip().partition(" ")
    if word != "@every":
        return None
    return timedelta(seconds=int(min(max(parse_duration(duration.strip()), 60), _LONGEST_INTERVAL.total_seconds())))


def _parsed(schedule: str, after: datetime) -> Iterable[datetime]:
    text = _WORDS.get(schedule.strip().lower(), schedule)
    # `?` is what some schedulers write for "any".
    fields = ["*" if part == "?" else part for part in text.split()]
    try:
        return CronSim(" ".join(fields), after)
    except CronSimError:
        if len(fields) != 5:
            raise
    # February 31 is how people write "never". Day and month must each be valid; a weekday still counts.
    minute, hour, day, month, weekday = fields
    CronSim(f"{minute} {hour} {day} * {weekday}", after)
    by_weekday = CronSim(f"{minute} {hour} * {month} {weekday}", after)
    return () if weekday == "*" else by_weekday


def due(schedule: str, zone: str | None, after: datetime, origin: datetime | None = None) -> Iterator[datetime]:
    """The due times after `after`, in UTC. A schedule without a time zone is read as UTC.

    `@every` counts its intervals from `origin`, or from `after` without one.

    Raises:
        ValueError: when the schedule cannot be read.
    """
    if (interval := _interval(schedule)) is not None:
        moment = after - (after - (origin or after)) % interval
        while True:
            moment += interval
            yield moment.astimezone(UTC)
    place = ZoneInfo(zone) if zone else UTC
    try:
        moments = _parsed(schedule, after.astimezone(place))
    except CronSimError as error:
        raise ValueError(str(error)) from error
    for moment in moments:
        yield moment.astimezone(UTC)
