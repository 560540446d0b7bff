"""The rules for the settings of reboots, and when their window is open. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime, time, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from kybern.config.models import Reboots

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_TIME = r"([01]?[0-9]|2[0-3]|24(?=:00)):([0-5][0-9])"
_HOURS = re.compile(f"{_TIME}-{_TIME}")
_DAY = timedelta(days=1)

Window = tuple[datetime, datetime]


def check_reboots(reboots: Reboots, named: Callable[[str], str]) -> None:
    """Check `reboots`.

    Raises:
        ValueError: naming the field and the rule.
    """
    if reboots.hours and _hours(reboots) is None:
        rule = "is not a start and a different end, such as 03:00-05:00"
        raise ValueError(f"{named('reboots.hours')}: {reboots.hours[:40]!r} {rule}")
    for day in reboots.days:
        if day.lower() not in DAYS:
            raise ValueError(f"{named('reboots.days')}: {day[:40]!r} is not one of {', '.join(DAYS)}")


def zone_problem(reboots: Reboots) -> str:
    """Why this machine cannot use the time zone; empty if it can. Only masters need it, so it is checked apart."""
    known = _zone(reboots) is not None
    return "" if known else f"{reboots.time_zone[:70]!r} is not a known time zone, such as Europe/Berlin"


def next_window(reboots: Reboots, now: datetime) -> Window | None:
    """The start and end of the window that is open, or else of the next one. None without hours or their zone."""
    if (hours := _hours(reboots)) is None or (zone := _zone(reboots)) is None:
        return None
    days = {day.lower() for day in reboots.days} or DAYS
    today = datetime.combine(now.astimezone(zone).date(), time(), zone)
    # Sums are in wall time. A window within the hour that clocks skip is empty, so the next may be two weeks away.
    for midnight in (today + number * _DAY for number in range(-1, 15)):
        start, end = ((midnight + offset).astimezone(UTC) for offset in hours)
        if DAYS[midnight.weekday()] in days and max(start, now) < end:
            return start, end
    return None


def _hours(reboots: Reboots) -> tuple[timedelta, timedelta] | None:
    """The start and end, counted from the midnight before the start."""
    if (match := _HOURS.fullmatch(reboots.hours)) is None:
        return None
    start, end = (timedelta(hours=int(match[at]), minutes=int(match[at + 1])) for at in (1, 3))
    return None if start in (end, _DAY) else (start, end if start < end else end + _DAY)


def _zone(reboots: Reboots) -> tzinfo | None:
    try:
        # A small system may have no zone files at all.
        return UTC if reboots.time_zone == "UTC" else ZoneInfo(reboots.time_zone)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return None
