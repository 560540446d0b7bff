"""The last day of the usage of nodes and pods, or of the requests of sites, in bounded memory.

Each subject has a row: the last hour by minutes, six hours by five minutes and a day by quarters of an hour. Coarser
points are the means of finer ones. A number takes two bytes: its logarithm in 65,535 steps, which is accurate to 0.1
percent. With `MAX_SUBJECTS` rows that is 30 MB; a small cluster has few.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

import numpy as np
from numpy.typing import NDArray

from kybern.struct import Frozen
from master.usage.rates import ResourceUsage

# Maximum number of subjects.
MAX_SUBJECTS = 16_000
_FIRST_ROWS = 64
_MAX_PENDING = 500

_MINUTE = 60


class Tier(NamedTuple):
    """Points of `minutes` each."""

    minutes: int
    points: int

    @property
    def columns(self) -> int:
        """Points that are kept: those that are shown, and the one that is under way."""
        return self.points + 1


# Keyed by the requested window.
TIERS: Mapping[str, Tier] = {"1h": Tier(1, 60), "6h": Tier(5, 72), "24h": Tier(15, 96)}
_FINEST, *_COARSER = TIERS.values()
_DAY = 24 * 60


class Measures(NamedTuple):
    """The numbers of a point. Values much smaller than their unit round to zero."""

    names: tuple[str, ...]
    units: tuple[float, ...]
    # Those that are read with four significant digits, not as integers.
    fractional: frozenset[str]


# A millionth of a core, 1 KiB, and 1 byte a second.
USAGE = Measures(ResourceUsage._fields, (1e-6, 1024.0, 1.0, 1.0), frozenset({"cpu"}))
# Steps per factor of e; 65,535 steps reach 10^14 units.
_STEPS = 2000.0

Codes = NDArray[np.uint16]
S = TypeVar("S", bound=tuple[str, ...])


class Subject(NamedTuple):
    """A node (without a namespace) or a pod."""

    namespace: str
    name: str
    # A later namespace of the same name may be another tenant's.
    namespace_uid: str = ""


class SavedHistory(Frozen):
    """A history as it is kept on disk. `codes` has each tier's rows, in the order of `subjects`."""

    minute: int
    since: int
    subjects: list[tuple[str, ...]]
    written: list[int]
    codes: list[bytes]


@dataclass(frozen=True)
class Series(Generic[S]):
    """A subject's points, oldest first, under the names of their measures; None for no data."""

    subject: S
    values: Mapping[str, Sequence[float | None]]


def encode(values: NDArray[np.float64], measures: Measures = USAGE) -> Codes:
    """Numbers in two bytes each; NaN is 0."""
    scaled = np.log1p(np.maximum(values, 0) / measures.units) * _STEPS + 1
    codes: Codes = np.nan_to_num(np.rint(np.minimum(scaled, 65535))).astype(np.uint16)
    return codes


def decode(codes: Codes, measures: Measures = USAGE) -> NDArray[np.float64]:
    """The inverse of `encode`."""
    return np.where(codes == 0, np.nan, np.expm1((codes - 1.0) / _STEPS) * measures.units)


class History(Generic[S]):
    """The usage history. `now` is Unix time; if it jumps back by minutes, the history is reset."""

    def __init__(self, most: int = MAX_SUBJECTS, measures: Measures = USAGE) -> None:
        self._measures = measures
        self._max_subjects = most
        self._clear(0)

    def _clear(self, minute: int) -> None:
        self._rows: dict[S, int] = {}
        self._free: list[int] = []
        self._codes = {
            tier: np.zeros((0, tier.columns, len(self._measures.names)), np.uint16) for tier in TIERS.values()
        }
        # The minute in which each row was last written.
        self._written = np.zeros(0, np.int64)
        # The current minute, and the first one with data.
        self._minute = minute
        self.since = minute * _MINUTE
        # How many subjects found no room in the present minute.
        self.left_out = 0
        # Points of the present minute that are not encoded yet: for a single node, numpy's overhead would be all.
        self._pending: dict[int, Sequence[float | None]] = {}

    def record(self, uses: Iterable[tuple[S, Sequence[float | None]]], now: float) -> None:
        """Remember what subjects used during the minute that ends about now."""
        self._advance(int(now) // _MINUTE)
        for subject, use in uses:
            if self.reserve(subject, now):
                self._pending[self._rows[subject]] = use
        if len(self._pending) >= _MAX_PENDING:
            self._flush()

    def advance(self, now: float) -> None:
        """Let time pass without a point."""
        self._advance(int(now) // _MINUTE)

    def reserve(self, subject: S, now: float) -> bool:
        """Keep room for a subject's point, before it is computed. Without room (the result), it is `left_out`."""
        self._advance(int(now) // _MINUTE)
        if (row := self._row(subject)) is None:
            self.left_out += 1
            return False
        self._written[row] = self._minute
        return True

    def _flush(self) -> None:
        pending, self._pending = self._pending, {}
        if pending:
            values = np.array([[np.nan if v is None else v for v in use] for use in pending.values()], np.float64)
            self._codes[_FINEST][list(pending), self._minute % _FINEST.columns] = encode(values, self._measures)

    def _advance(self, minute: int) -> None:
        """Start a new minute: downsample, and drop the oldest points."""
        before = self._minute
        if not before or minute < before - 1:
            self._clear(minute)
        if minute <= self._minute:
            return
        self._flush()
        for tier in _COARSER:
            ended, step = before // tier.minutes, minute // tier.minutes
            if step != ended:
                means = encode(self._means(slice(None), range(ended * tier.minutes, before + 1)), self._measures)
                _blank(self._codes[tier], ended, step)
                if step - ended < tier.columns:
                    self._codes[tier][:, ended % tier.columns] = means
        _blank(self._codes[_FINEST], before, minute)
        self._minute = minute
        self.left_out = 0
        if minute // _COARSER[-1].minutes != before // _COARSER[-1].minutes:
            for subject in [s for s, row in self._rows.items() if minute - self._written[row] > _DAY]:
                self._drop(subject)

    def _means(self, rows: slice | Sequence[int], minutes: range) -> NDArray[np.float64]:
        """Row means over minutes that are still held at full resolution."""
        values = decode(self._codes[_FINEST][rows][:, [m % _FINEST.columns for m in minutes]], self._measures)
        has_value = ~np.isnan(values)
        count = has_value.sum(axis=1)
        return np.where(count > 0, np.where(has_value, values, 0).sum(axis=1) / np.maximum(count, 1), np.nan)

    def _row(self, subject: S) -> int | None:
        """A subject's row. When full, evicts the subject that has been gone longest, but never a live one."""
        row = self._rows.get(subject)
        if row is not None:
            return row
        if not self._free and len(self._written) < self._max_subjects:
            self._grow()
        if not self._free:
            if self.left_out:
                # No row has aged since the last search, in the same minute.
                return None
            oldest = int(self._written.argmin())
            if self._minute - self._written[oldest] < 3:
                return None
            self._drop(next(s for s, row in self._rows.items() if row == oldest))
        row = self._rows[subject] = self._free.pop()
        return row

    def _grow(self) -> None:
        have = len(self._written)
        more = min(max(have, _FIRST_ROWS), self._max_subjects - have)
        for tier, codes in self._codes.items():
            self._codes[tier] = np.concatenate([codes, np.zeros((more, *codes.shape[1:]), np.uint16)])
        self._written = np.concatenate([self._written, np.zeros(more, np.int64)])
        self._free = list(range(have + more - 1, have - 1, -1))

    def _drop(self, subject: S) -> None:
        row = self._rows.pop(subject)
        for codes in self._codes.values():
            codes[row] = 0
        self._free.append(row)

    # --- across restarts

    def saved(self) -> SavedHistory:
        """A copy of everything."""
        self._flush()
        rows = list(self._rows.values())
        codes = [codes[rows].astype("<u2", copy=False).tobytes() for codes in self._codes.values()]
        return SavedHistory(self._minute, self.since, [*map(tuple, self._rows)], self._written[rows].tolist(), codes)

    def restore(self, saved: SavedHistory, subject: Callable[[Sequence[str]], S], now: float) -> None:
        """Replace everything with a copy. The time since it was made has no data.

        Raises:
            ValueError: when the copy has other tiers or measures; nothing is changed then.
        """
        count, width = len(saved.subjects), len(self._measures.names)
        rows = {subject(names): row for row, names in enumerate(saved.subjects)}
        written = np.array(saved.written, np.int64).reshape(count)
        codes = {
            tier: np.frombuffer(data, "<u2").reshape(count, tier.columns, width).astype(np.uint16)
            for tier, data in zip(TIERS.values(), saved.codes, strict=True)
        }
        self._clear(saved.minute)
        self._rows, self._written, self._codes, self.since = rows, written, codes, saved.since
        self.advance(now)

    # --- reading

    def subjects(self) -> Iterable[S]:
        """Everything that is remembered."""
        return self._rows.keys()

    def start(self, tier: Tier) -> int:
        """The time of a tier's first point, in seconds since 1970."""
        return (self._last(tier) - tier.points + 1) * tier.minutes * _MINUTE

    def _last(self, tier: Tier) -> int:
        # The current minute is incomplete.
        return (self._minute - 1) // tier.minutes

    def series(self, subjects: Iterable[S], tier: Tier) -> list[Series[S]]:
        """The points of some subjects; the last one may be the mean of a step that is under way."""
        chosen = [(s, self._rows[s]) for s in subjects if s in self._rows]
        rows, last = [row for _, row in chosen], self._last(tier)
        columns = np.arange(last - tier.points + 1, last + 1) % tier.columns
        values = decode(self._codes[tier][rows][:, columns], self._measures)
        if tier is not _FINEST and last == self._minute // tier.minutes:
            values[:, -1] = self._means(rows, range(last * tier.minutes, self._minute))
        names, _, fractional = self._measures
        return [
            Series(s, {n: _plain(values[i, :, m], fractional=n in fractional) for m, n in enumerate(names)})
            for i, (s, _) in enumerate(chosen)
        ]


def _blank(codes: Codes, before: int, step: int) -> None:
    """Clear the slots for the steps after `before`, up to `step`."""
    columns = codes.shape[1]
    codes[:, np.arange(max(before, step - columns) + 1, step + 1) % columns] = 0


def _plain(values: NDArray[np.float64], *, fractional: bool) -> list[float | None]:
    """Round for JSON: to four significant digits, or to integers."""
    if fractional:
        return [None if np.isnan(v) else float(f"{v:.4g}") for v in values]
    return [None if np.isnan(v) else round(v) for v in values]
