"""List functions: `isSorted`, `sum`, `min`, `max`, `indexOf`, sets, sorting and slicing."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import pairwise
from typing import Any

from kybern.api.cel.operators import add, less
from kybern.api.cel.values import EvaluationError, equal


def _sum(items: list[Any]) -> Any:
    if not items:
        return 0
    total = items[0]
    for item in items[1:]:
        total = add(total, item)
    return total


def _min_or_max(items: list[Any], *, largest: bool) -> Any:
    if not items:
        raise EvaluationError(f"{'max' if largest else 'min'} called on empty list")
    extreme = items[0]
    for item in items[1:]:
        if less(extreme, item) if largest else less(item, extreme):
            extreme = item
    return extreme


def _index(items: list[Any], value: Any) -> int:
    return next((i for i, item in enumerate(items) if equal(item, value)), -1)


def _last_index(items: list[Any], value: Any) -> int:
    return next((i for i in range(len(items) - 1, -1, -1) if equal(items[i], value)), -1)


def contains(items: list[Any], value: Any) -> bool:
    """Whether a value is one of the items."""
    # Python's own search is quicker, and finds everything that is equal in CEL.
    return value in items and any(equal(item, value) for item in items)


def _contains_all(items: list[Any], others: list[Any]) -> bool:
    return all(contains(items, other) for other in others)


def _slice(items: list[Any], start: int, end: int) -> list[Any]:
    if not 0 <= start <= end <= len(items):
        raise EvaluationError(f"cannot slice({start}, {end}), list has {len(items)} items")
    return items[start:end]


def _distinct(items: list[Any]) -> list[Any]:
    result: list[Any] = []
    for item in items:
        if not contains(result, item):
            result.append(item)
    return result


class _Ordered:
    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value

    def __lt__(self, other: _Ordered) -> bool:
        return less(self.value, other.value)


def _flatten(items: list[Any], depth: int = 1) -> list[Any]:
    result: list[Any] = []
    for item in items:
        if isinstance(item, list) and depth > 0:
            result += _flatten(item, depth - 1)
        else:
            result.append(item)
    return result


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "list.isSorted(): bool": lambda items: not any(less(b, a) for a, b in pairwise(items)),
    "list.sum(): dyn": _sum,
    "list.min(): dyn": lambda items: _min_or_max(items, largest=False),
    "list.max(): dyn": lambda items: _min_or_max(items, largest=True),
    "list.indexOf(dyn): int": _index,
    "list.lastIndexOf(dyn): int": _last_index,
    "list.slice(int, int): list": _slice,
    "list.distinct(): list": _distinct,
    "list.reverse(): list": lambda items: items[::-1],
    "list.sort(): list": lambda items: sorted(items, key=_Ordered),
    "list.flatten(): list": _flatten,
    "list.flatten(int): list": _flatten,
    "sets.contains(list, list): bool": _contains_all,
    "sets.equivalent(list, list): bool": lambda a, b: _contains_all(a, b) and _contains_all(b, a),
    "sets.intersects(list, list): bool": lambda a, b: any(contains(a, item) for item in b),
}
