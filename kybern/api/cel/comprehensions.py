"""Loops over lists and maps: what `all`, `exists`, `map`, `filter` and the others come down to."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from kybern.api.cel.interpreter import Failed, Frame, Step
from kybern.api.cel.values import EvaluationError, type_name


@dataclass(frozen=True, slots=True)
class Loop:
    """A loop as the parser writes it: one value is accumulated, item by item."""

    variables: tuple[str, str]
    over: Step
    accumulated: str
    first: Step
    condition: Step
    step: Step
    result: Step


def _pairs(value: Any, *, two_variables: bool) -> Iterable[tuple[Any, Any]]:
    """Index and item, or key and value; with one variable it is the item, or the key."""
    if isinstance(value, dict):
        return value.items()
    if isinstance(value, list):
        return enumerate(value) if two_variables else ((item, None) for item in value)
    raise EvaluationError(f"no such overload: a loop over {type_name(value)}")


def accumulate(loop: Loop) -> Step:
    """The value that a loop comes to."""
    name, second = loop.variables

    def run(frame: Frame) -> Any:
        pairs = _pairs(loop.over(frame), two_variables=bool(second))
        budget = frame.budget
        variables = dict(frame.variables)
        inner = Frame(variables, budget)
        variables[loop.accumulated] = loop.first(frame)
        for first_value, second_value in pairs:
            budget.spend(1)
            variables[name] = first_value
            if second:
                variables[second] = second_value
            if not loop.condition(inner):
                break
            try:
                variables[loop.accumulated] = loop.step(inner)
            except EvaluationError as error:
                variables[loop.accumulated] = Failed(error)
        return loop.result(inner)

    return run


def append(accumulated: str, items: Step) -> Step:
    """`accumulated + items`, in place: the loop has the only reference to its list."""

    def run(frame: Frame) -> list[Any]:
        frame.budget.left -= 1
        target = frame.variables[accumulated]
        if type(target) is Failed:
            raise target.error
        target += items(frame)
        return target  # type: ignore[no-any-return]

    return run


# --- loops with two variables


@dataclass(frozen=True, slots=True)
class Body:
    """What a macro does with each pair: its parts see both variables."""

    names: tuple[str, str]
    over: Step
    # Which pairs count; absent when all do.
    chosen: Step | None
    value: Step


def _frames(frame: Frame, body: Body) -> Iterable[tuple[Frame, Any]]:
    """A frame and key for each pair that passes the filter."""
    first, second = body.names
    variables = dict(frame.variables)
    inner = Frame(variables, frame.budget)
    for key, value in _pairs(body.over(frame), two_variables=bool(second)):
        frame.budget.spend(1)
        variables[first] = key
        if second:
            variables[second] = value
        if body.chosen is None or _filter_result(body.chosen(inner)):
            yield inner, key


def _filter_result(value: Any) -> bool:
    if not isinstance(value, bool):
        raise EvaluationError(f"no such overload: a condition of type {type_name(value)}")
    return value


def _quantifier(*, by: bool) -> Callable[[Body], Step]:
    def macro(body: Body) -> Step:
        def run(frame: Frame) -> bool:
            failed: EvaluationError | None = None
            for inner, _ in _frames(frame, body):
                try:
                    if _filter_result(body.value(inner)) is by:
                        return by
                except EvaluationError as error:
                    failed = failed or error
            if failed is not None:
                raise failed
            return not by

        return run

    return macro


def _exactly_one(body: Body) -> Step:
    return lambda frame: sum(_filter_result(body.value(inner)) for inner, _ in _frames(frame, body)) == 1


def _list(body: Body) -> Step:
    return lambda frame: [body.value(inner) for inner, _ in _frames(frame, body)]


def _map(body: Body) -> Step:
    return lambda frame: {key: body.value(inner) for inner, key in _frames(frame, body)}


def _entries(body: Body) -> Step:
    def run(frame: Frame) -> dict[Any, Any]:
        result: dict[Any, Any] = {}
        for inner, _ in _frames(frame, body):
            entry = body.value(inner)
            if not isinstance(entry, dict):
                raise EvaluationError(f"no such overload: transformMapEntry of {type_name(entry)}")
            for key, value in entry.items():
                if key in result:
                    raise EvaluationError(f"insert failed: key {key} already exists")
                result[key] = value
        return result

    return run


MACROS: dict[str, Callable[[Body], Step]] = {
    "all": _quantifier(by=False),
    "exists": _quantifier(by=True),
    "existsOne": _exactly_one,
    "exists_one": _exactly_one,
    "transformList": _list,
    "transformMap": _map,
    "transformMapEntry": _entries,
}
# Those that take a condition before the value.
FILTERED = frozenset({"transformList", "transformMap", "transformMapEntry"})
