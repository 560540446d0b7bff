"""Quantities: `quantity("1Gi").isGreaterThan(quantity("500Mi"))`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from kybern.api import quantity
from kybern.api.cel.values import EvaluationError, Quantity

_MAX_INT64 = 2**63 - 1


def parse(text: str) -> Quantity:
    """The quantity in a text.

    Raises:
        EvaluationError: when it is malformed.
    """
    try:
        return Quantity(quantity.parse(text))
    except ValueError as error:
        raise EvaluationError(str(error)) from None


def _valid(text: str) -> bool:
    try:
        quantity.parse(text)
    except ValueError:
        return False
    return True


def _is_integer(value: Quantity) -> bool:
    return value.number == value.number.to_integral_value() and abs(value.number) <= _MAX_INT64


def _integer(value: Quantity) -> int:
    if not _is_integer(value):
        raise EvaluationError("cannot convert value to integer")
    return int(value.number)


def _compare(left: Quantity, right: Quantity) -> int:
    if left.number == right.number:
        return 0
    return 1 if left.number > right.number else -1


def _sign(value: Quantity) -> int:
    if value.number == 0:
        return 0
    return 1 if value.number > 0 else -1


FUNCTIONS: Mapping[str, Callable[..., Any]] = {
    "quantity(string): Quantity": parse,
    "isQuantity(string): bool": _valid,
    "Quantity.sign(): int": _sign,
    "Quantity.isInteger(): bool": _is_integer,
    "Quantity.asInteger(): int": _integer,
    "Quantity.asApproximateFloat(): double": lambda q: float(q.number),
    "Quantity.isGreaterThan(Quantity): bool": lambda a, b: a.number > b.number,
    "Quantity.isLessThan(Quantity): bool": lambda a, b: a.number < b.number,
    "Quantity.compareTo(Quantity): int": _compare,
    "Quantity.add(Quantity): Quantity": lambda a, b: Quantity(a.number + b.number),
    "Quantity.add(int): Quantity": lambda a, b: Quantity(a.number + b),
    "Quantity.sub(Quantity): Quantity": lambda a, b: Quantity(a.number - b.number),
    "Quantity.sub(int): Quantity": lambda a, b: Quantity(a.number - b),
}
