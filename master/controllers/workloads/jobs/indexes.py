"""Sets of indexes as Jobs write them: `0,2-4,7`."""

from __future__ import annotations

from collections.abc import Collection
from itertools import chain

from kybern.api.syntax.counts import parse_count
from kybern.api.types import Pod

INDEX = "batch.kubernetes.io/job-completion-index"


def ranges(text: str, below: int) -> list[range]:
    """The parts of a text, cut off at a limit; invalid ones are skipped. A short text may name billions of indexes."""
    result = []
    for part in text.split(","):
        first, _, last = part.strip().partition("-")
        if first.isdecimal() and (not last or last.isdecimal()):
            result.append(range(int(first), min(int(last or first) + 1, below)))
    return [part for part in result if part]


def parse(text: str, below: int) -> frozenset[int]:
    """Parse indexes below a limit, skipping invalid parts. For indexes that have run; see `ranges` for users' texts."""
    return frozenset(chain.from_iterable(ranges(text, below)))


def write(indexes: Collection[int]) -> str:
    """The text of a set of indexes."""
    parts: list[tuple[int, int]] = []
    for index in sorted(indexes):
        if parts and parts[-1][1] == index - 1:
            parts[-1] = (parts[-1][0], index)
        else:
            parts.append((index, index))
    return ",".join(str(a) if a == b else f"{a},{b}" if b == a + 1 else f"{a}-{b}" for a, b in parts)


def of(pod: Pod) -> int:
    """The index of a pod; -1 when it has none."""
    return parse_count(pod.metadata.annotations.get(INDEX, ""), -1)
