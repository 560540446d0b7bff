"""Pod counts by snapshot row, and by domain for the topologies in use.

They are sparse, because a cluster has thousands of workloads that run on a few nodes each. Selectors are evaluated
once for all pods with the same namespace and labels.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from kybern.api.selectors import Operator
from master.scheduler.pods import Matcher, PodInfo, Term

Mask = npt.NDArray[np.bool_]
Ints = npt.NDArray[np.int64]

# From this many rows on, a dense array is kept; below that it is built on demand.
_DENSE = 64
# Selectors whose counts are kept current; the least recently used is dropped.
_COUNTED = 8192
# Label sets without a placed pod that are cached, for pending pods.
_IDLE = 4096


class Topology:
    """The domains of one label: for every row its domain's number, and `size` for the rows that have none."""

    __slots__ = ("ids", "single", "size")

    def __init__(self, ids: Ints, size: int) -> None:
        self.ids = ids
        self.size = size
        # Whether every domain is one node, as with host names.
        self.single = int(np.count_nonzero(ids < size)) == size


class Counts:
    """Counts by row."""

    __slots__ = ("_array", "_sums", "rows")

    def __init__(self) -> None:
        self.rows: dict[int, int] = {}
        self._array: Ints | None = None
        self._sums: dict[str, tuple[Topology, Ints]] = {}

    def add(self, row: int, change: int) -> None:
        """Adjust the count of a row."""
        count = self.rows.get(row, 0) + change
        if count:
            self.rows[row] = count
        else:
            del self.rows[row]
        if self._array is not None:
            if row < len(self._array):
                self._array[row] = count
            else:
                self._array = None
        if self._sums:
            self._change_sums(row, change)

    def _change_sums(self, row: int, change: int) -> None:
        for name, (topology, sums) in list(self._sums.items()):
            if row < len(topology.ids):
                sums[topology.ids[row]] += change
            else:
                del self._sums[name]

    def array(self, size: int) -> Ints:
        """The counts of all rows; read-only."""
        if self._array is not None and len(self._array) == size:
            return self._array
        result = np.zeros(size, np.int64)
        if self.rows:
            result[np.fromiter(self.rows, np.int64, len(self.rows))] = np.fromiter(
                self.rows.values(), np.int64, len(self.rows)
            )
        self._array = result if len(self.rows) >= _DENSE else None
        return result

    def sums(self, name: str, topology: Topology) -> Ints:
        """The counts by domain of the named topology; the last entry is for rows outside every domain."""
        cached = self._sums.get(name)
        if cached is not None and cached[0] is topology:
            return cached[1]
        result = np.zeros(topology.size + 1, np.int64)
        for row, count in self.rows.items():
            result[topology.ids[row]] += count
        # Thousands of workloads on a few nodes each would take more memory than they save time.
        if topology.size <= _DENSE or len(self.rows) >= _DENSE:
            self._sums[name] = topology, result
        return result

    def block(self, name: str, topology: Topology, mask: Mask) -> None:
        """Clear the mask wherever something is counted in the row's domain."""
        if topology.single and len(self.rows) < _DENSE:
            for row in self.rows:
                if topology.ids[row] < topology.size:
                    mask[row] = False
            return
        empty = self.sums(name, topology) == 0
        empty[-1] = True
        mask &= empty[topology.ids]


class Alike:
    """The pods with the same namespace and labels, and the selectors that match them."""

    __slots__ = ("key", "live", "matchers", "pods", "terms")

    def __init__(self, key: LabelKey) -> None:
        self.key = key
        self.pods = Counts()
        # Without those that are being deleted.
        self.live = Counts()
        self.matchers: dict[Matcher, tuple[Counts, Counts]] = {}
        self.terms: dict[Term, Counts] = {}

    def means(self, matcher: Matcher) -> bool:
        """Whether a matcher selects these pods."""
        namespace, labels = self.key
        return matcher.matches(namespace, dict(labels))


LabelKey = tuple[str, frozenset[tuple[str, str]]]
_Pair = tuple[str, str, str]


class Tallies:
    """Counts of pods by what selects them, by the anti-affinity that they have, and by owner."""

    def __init__(self) -> None:
        self._alike: dict[LabelKey, Alike] = {}
        self._sweep_at = _IDLE
        self._by_pair: dict[_Pair, dict[LabelKey, Alike]] = {}
        self._counted: OrderedDict[Matcher, tuple[Counts, Counts]] = OrderedDict()
        self._counted_by_pair: dict[_Pair | None, dict[Matcher, tuple[Counts, Counts]]] = {}
        self._terms: dict[Term, Counts] = {}
        self._terms_by_pair: dict[_Pair | None, dict[Term, Counts]] = {}
        self._owners: dict[str, Counts] = {}

    def add(self, info: PodInfo, row: int, change: int) -> None:
        """Add a pod to a row (1) or remove it (-1)."""
        for term in (*info.anti_affinity, *info.pulls):
            self._add_term(term, row, change)
        alike = self._of(info.label_key)
        live = not info.leaving
        alike.pods.add(row, change)
        if live:
            alike.live.add(row, change)
            if info.owner:
                self._add_owner(info.owner, row, change)
        for everything, living in alike.matchers.values():
            everything.add(row, change)
            if live:
                living.add(row, change)

    def owned(self, owner: str) -> Counts | None:
        """Pods of an owner that are not being deleted; None when there is none."""
        return self._owners.get(owner)

    def count(self, matcher: Matcher, *, live: bool) -> Counts:
        """The pods that a matcher selects, with or without terminating ones."""
        cached = self._counted.get(matcher)
        if cached is None:
            cached = self._counted[matcher] = Counts(), Counts()
            for pair in _places(matcher):
                self._counted_by_pair.setdefault(pair, {})[matcher] = cached
            for alike in self._meant(matcher):
                alike.matchers[matcher] = cached
                for total, part in zip(cached, (alike.pods, alike.live), strict=True):
                    for row, count in part.rows.items():
                        total.add(row, count)
            if len(self._counted) > _COUNTED:
                forgotten, _ = self._counted.popitem(last=False)
                for pair in _places(forgotten):
                    _drop(self._counted_by_pair, pair, forgotten)
                for alike in self._meant(forgotten):
                    alike.matchers.pop(forgotten, None)
        self._counted.move_to_end(matcher)
        return cached[live]

    def repelling(self, info: PodInfo) -> Mapping[Term, Counts]:
        """The anti-affinity terms that match this pod, each with the placed pods that have it."""
        return {term: counts for term, counts in self._of(info.label_key).terms.items() if not term.weight}

    def pulling(self, info: PodInfo) -> list[tuple[Term, Counts]]:
        """The same for their preferences (`PodInfo.pulls`)."""
        return [(term, counts) for term, counts in self._of(info.label_key).terms.items() if term.weight]

    # --- within

    def _add_owner(self, owner: str, row: int, change: int) -> None:
        counts = self._owners.get(owner)
        if counts is None:
            counts = self._owners[owner] = Counts()
        counts.add(row, change)
        if not counts.rows:
            del self._owners[owner]

    def _add_term(self, term: Term, row: int, change: int) -> None:
        counts = self._terms.get(term)
        if counts is None:
            counts = self._terms[term] = Counts()
            for pair in _places(term.matcher):
                self._terms_by_pair.setdefault(pair, {})[term] = counts
            for alike in self._meant(term.matcher):
                alike.terms[term] = counts
        counts.add(row, change)
        if not counts.rows:
            del self._terms[term]
            for pair in _places(term.matcher):
                _drop(self._terms_by_pair, pair, term)
            for alike in self._meant(term.matcher):
                alike.terms.pop(term, None)

    def _of(self, key: LabelKey) -> Alike:
        cached = self._alike.get(key)
        if cached is not None:
            return cached
        if len(self._alike) > self._sweep_at:
            self._forget_idle()
            self._sweep_at = max(_IDLE, 2 * len(self._alike))
        cached = self._alike[key] = Alike(key)
        pairs = _pairs_of(key)
        for pair in pairs:
            self._by_pair.setdefault(pair, {})[key] = cached
        for place in (*pairs, None):
            for term, counts in self._terms_by_pair.get(place, {}).items():
                if cached.means(term.matcher):
                    cached.terms[term] = counts
            for matcher, both in self._counted_by_pair.get(place, {}).items():
                if cached.means(matcher):
                    cached.matchers[matcher] = both
        return cached

    def _forget_idle(self) -> None:
        for key in [k for k, alike in self._alike.items() if not alike.pods.rows]:
            del self._alike[key]
            for pair in _pairs_of(key):
                _drop(self._by_pair, pair, key)

    def _meant(self, matcher: Matcher) -> Iterator[Alike]:
        """The pods that a matcher selects, looked up by label value where it names one."""
        pairs = _pairs(matcher)
        candidates: Iterable[Alike]
        if pairs is None:
            candidates = list(self._alike.values())
        else:
            candidates = [alike for pair in pairs for alike in self._by_pair.get(pair, {}).values()]
        return (alike for alike in candidates if alike.means(matcher))


def _pairs(matcher: Matcher) -> list[_Pair] | None:
    """Namespace, label and value of which a pod must have one; None when the matcher says no such thing."""
    if matcher.namespaces is not None and len(matcher.namespaces) > 1:
        namespaces: tuple[str, ...] = ("",)
    else:
        namespaces = tuple(matcher.namespaces) if matcher.namespaces is not None else ("",)
    named = [r for r in matcher.selector.requirements if r.operator is Operator.IN]
    if not named:
        return None
    narrowest = min(named, key=lambda r: len(r.values))
    return [(namespace, narrowest.key, value) for namespace in namespaces for value in narrowest.values]


def _places(matcher: Matcher) -> Iterable[_Pair | None]:
    """The index keys under which a pod's labels find this matcher."""
    pairs = _pairs(matcher)
    return (None,) if pairs is None else pairs


def _pairs_of(key: LabelKey) -> list[_Pair]:
    namespace, labels = key
    return [(scope, name, value) for name, value in labels for scope in (namespace, "")]


def _drop(table: dict[Any, dict[Any, Any]], key: object, entry: object) -> None:
    entries = table.get(key)
    if entries is not None:
        entries.pop(entry, None)
        if not entries:
            del table[key]
