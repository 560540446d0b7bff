"""When something that grows will be full, going by samples of its size. Pure.

The pace is the median of three periods, so a single step, such as an import, is no trend, and a weekend hides none.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise

from kybern.struct import Frozen

DAY = 86_400.0
SAMPLE_INTERVAL = DAY / 4
# A limit is announced this many seconds ahead.
HORIZON = 14 * DAY
_WINDOW = 9 * DAY
_MIN_SPAN = 2 * DAY
# After a longer gap, the machine was off or its clock has jumped, and the earlier samples would give a wrong pace.
_MAX_GAP = 2 * DAY
_PERIODS = 3


class Sample(Frozen):
    """How much was used at a time in seconds since 1970, and how much of that by the parts that have a name."""

    time: float
    used: int
    parts: Mapping[str, int] = {}


@dataclass(frozen=True, slots=True)
class Forecast:
    """`part` is the one that causes at least a third of the growth, and the most; empty if there is none."""

    days: float
    per_day: int
    part: str

    @property
    def when(self) -> str:
        """The time that is left, as in `full in about 3 days`."""
        return "within a day" if self.days < 1.5 else f"in about {self.days:.0f} days"


def is_due(samples: Sequence[Sample], now: float) -> bool:
    """Whether to take the next sample."""
    return not samples or not 0 <= now - samples[-1].time < SAMPLE_INTERVAL


def with_sample(samples: Sequence[Sample], new: Sample) -> list[Sample]:
    """The samples to keep after a new one was taken."""
    kept = [sample for sample in samples if new.time - _WINDOW <= sample.time < new.time]
    return [*kept, new] if kept and new.time - kept[-1].time <= _MAX_GAP else [new]


def forecast(samples: Sequence[Sample], room: int) -> Forecast | None:
    """When so much room will be used up; None if that lies beyond the horizon, or is not known yet."""
    if len(samples) <= _PERIODS or samples[-1].time - samples[0].time < _MIN_SPAN:
        return None
    pace = _pace(samples, lambda sample: sample.used)
    if pace <= 0 or room > pace * HORIZON:
        return None
    paces = {name: _pace_of_part(samples, name) for name in samples[-1].parts}
    part = max(paces, key=paces.__getitem__, default="")
    return Forecast(max(room, 0) / pace / DAY, round(pace * DAY), part if part and paces[part] >= pace / 3 else "")


def _pace_of_part(samples: Sequence[Sample], name: str) -> float:
    return _pace(samples, lambda sample: sample.parts.get(name, 0))


def _pace(samples: Sequence[Sample], value: Callable[[Sample], int]) -> float:
    edges = [samples[(len(samples) - 1) * period // _PERIODS] for period in range(_PERIODS + 1)]
    return statistics.median((value(end) - value(start)) / (end.time - start.time) for start, end in pairwise(edges))
