"""Whether a daemon's memory has stopped growing."""

from __future__ import annotations

import statistics
from collections.abc import Sequence

# The last third of a run is judged. Its second half may lie this much above its first.
MAX_GROWTH = 1.02


def level_and_growth(megabytes: Sequence[float]) -> tuple[float, float]:
    """The median of the last sixth of evenly spaced samples, and its ratio to that of the sixth before."""
    sixth = max(len(megabytes) // 6, 1)
    last = statistics.median(megabytes[-sixth:])
    return last, last / statistics.median(megabytes[-2 * sixth : -sixth])
