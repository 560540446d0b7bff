"""Caches the results of per-node plugins for equivalent pods.

Most filters and scores of a node follow from the node, what is on it, and what the pod asks for. They are worked out
for all nodes once for all pods that ask for the same, and after that for the nodes that changed.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Sequence
from typing import Any

import numpy as np

from master.scheduler.plugins.base import FilterPlugin, ScorePlugin
from master.scheduler.pods import PodInfo
from master.scheduler.snapshot import Floats, Ints, Mask, Snapshot

# Classes of equivalent pods that are cached; the least recently used is dropped.
_MAX_CLASSES = 32


def is_node_local(plugin: Any, attribute: str) -> bool:
    """Whether a plugin looks at each node by itself, when it filters (`local`) or scores (`local_score`)."""
    return bool(getattr(plugin, attribute, False))


class CachedResults:
    """The per-node plugins' results for one class of equivalent pods."""

    __slots__ = ("_at", "_layout", "_mask", "_points", "points", "rows")

    def __init__(self) -> None:
        # The feasible nodes and their scores.
        self.rows: Ints = np.zeros(0, np.int64)
        self.points: Floats = np.zeros(0, np.float64)
        self._mask: Mask = np.zeros(0, np.bool_)
        self._points: Floats = np.zeros(0, np.float64)
        self._layout = -1
        self._at = 0

    def refresh(
        self, pod: PodInfo, snapshot: Snapshot, filters: Sequence[FilterPlugin], scores: Sequence[ScorePlugin]
    ) -> None:
        """Bring the results up to date with the snapshot."""
        touched = snapshot.touched_since(self._at) if self._layout == snapshot.layout else None
        self._layout, self._at = snapshot.layout, snapshot.touches
        if touched is None:
            every = np.arange(len(snapshot.nodes))
            self._mask = _fits(pod, snapshot, every, filters)
            self._points = _rates(pod, snapshot, every, scores)
            self._choose()
        elif touched:
            rows = np.fromiter(touched, np.int64, len(touched))
            before, after = self._mask[rows], _fits(pod, snapshot, rows, filters)
            self._mask[rows], points = after, _rates(pod, snapshot, rows, scores)
            self._points[rows] = points
            if before.tobytes() == after.tobytes():
                self.points[self.rows.searchsorted(rows[after])] = points[after]
            else:
                self._choose()

    def _choose(self) -> None:
        self.rows = self._mask.nonzero()[0]
        self.points = self._points[self.rows]


def _fits(pod: PodInfo, snapshot: Snapshot, rows: Ints, filters: Sequence[FilterPlugin]) -> Mask:
    result: Mask = snapshot.valid[rows]
    for plugin in filters:
        at = getattr(plugin, "at", None)
        if at is not None:
            result &= at(pod, snapshot, rows)
        elif (mask := plugin.filter(pod, snapshot)) is not None:
            result &= mask[rows]
    return result


def _rates(pod: PodInfo, snapshot: Snapshot, rows: Ints, scores: Sequence[ScorePlugin]) -> Floats:
    total = np.zeros(len(rows), np.float64)
    for plugin in scores:
        points = plugin.score(pod, snapshot, rows)
        if points is not None:
            total += plugin.weight * points
    return total


class EquivalenceCache:
    """One memo for each class of pods that was scheduled recently."""

    def __init__(self, filters: Sequence[FilterPlugin], scores: Sequence[ScorePlugin]) -> None:
        self._filters = [p for p in filters if is_node_local(p, "local")]
        self._scores = [p for p in scores if is_node_local(p, "local_score")]
        self._equivalence_cache: OrderedDict[Hashable, CachedResults] = OrderedDict()

    def of(self, pod: PodInfo, snapshot: Snapshot) -> CachedResults:
        """The up-to-date memo for a pod."""
        memo = self._equivalence_cache.get(pod.sort)
        if memo is None:
            memo = self._equivalence_cache[pod.sort] = CachedResults()
            if len(self._equivalence_cache) > _MAX_CLASSES:
                self._equivalence_cache.popitem(last=False)
        else:
            self._equivalence_cache.move_to_end(pod.sort)
        memo.refresh(pod, snapshot, self._filters, self._scores)
        return memo
