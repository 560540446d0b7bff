"""How long something has been left over: the backups of a deleted namespace, or a user who has expired. Pure.

The days are counted one by one, and not computed from a date. A clock that jumps by a year therefore adds one day, and
so does a month for which the cluster was switched off.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Annotated

import msgspec

_DAY = timedelta(days=1)


class Age(msgspec.Struct, frozen=True):
    """The days so far, and when the last of them was counted."""

    days: int
    counted: Annotated[datetime, msgspec.Meta(tz=True)]

    def next_count(self, now: datetime) -> datetime:
        """When another day is counted. That is at once if the clock has gone back by a day or more."""
        return now if self.counted - now >= _DAY else self.counted + _DAY


def aged(age: Age | None, now: datetime) -> Age:
    """The age at `now`, for something that had `age` when it was last looked at."""
    if age is None:
        return Age(0, now)
    return Age(age.days + 1, now) if age.next_count(now) <= now else age
