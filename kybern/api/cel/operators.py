"""CEL's binary operators. Operand types must match, and integers have 64 bits."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import Any

from kybern.api.cel.values import EvaluationError, UInt, type_name

_MIN_INT64 = -(2**63)
_MAX_INT64 = 2**63 - 1
_NUMBERS = frozenset({int, UInt, float})
_ORDERED = frozenset({str, bytes, bool, datetime, timedelta})


def _no_overload(operator: str, *values: Any) -> EvaluationError:
    return EvaluationError(f"no such overload: {operator}({', '.join(map(type_name, values))})")


def checked_integer(value: int, kind: type = int) -> int:
    """A range-checked integer of the given type.

    Raises:
        EvaluationError: when it does not fit into 64 bits.
    """
    if kind is UInt:
        if not 0 <= value < 2**64:
            raise EvaluationError("unsigned integer overflow")
        return UInt(value)
    if not _MIN_INT64 <= value <= _MAX_INT64:
        raise EvaluationError("integer overflow")
    return value


def add(left: Any, right: Any) -> Any:
    """`left + right`: numbers, texts, lists, times and durations."""
    kind, other = type(left), type(right)
    if kind is other:
        if kind is int or kind is UInt:
            return checked_integer(int(left) + int(right), kind)
        if kind in (float, str, bytes):
            return left + right
    if isinstance(left, list) and isinstance(right, list):
        return [*left, *right]
    if {kind, other} in ({timedelta}, {timedelta, datetime}):
        return _in_range(lambda: left + right)
    raise _no_overload("_+_", left, right)


def _in_range(calculate: Callable[[], Any]) -> Any:
    try:
        return calculate()
    except OverflowError:
        raise EvaluationError("timestamp overflow") from None


def subtract(left: Any, right: Any) -> Any:
    """`left - right`."""
    kind, other = type(left), type(right)
    if kind is other:
        if kind is int or kind is UInt:
            return checked_integer(int(left) - int(right), kind)
        if kind is float:
            return left - right
    if kind in (datetime, timedelta) and (other is timedelta or kind is other):
        return _in_range(lambda: left - right)
    raise _no_overload("_-_", left, right)


def multiply(left: Any, right: Any) -> Any:
    """`left * right`."""
    kind = type(left)
    if kind is type(right):
        if kind is int or kind is UInt:
            return checked_integer(int(left) * int(right), kind)
        if kind is float:
            return left * right
    raise _no_overload("_*_", left, right)


def divide(left: Any, right: Any) -> Any:
    """`left / right`; integer division truncates towards zero."""
    kind = type(left)
    if kind is type(right):
        if kind is float:
            return _divide(left, right)
        if kind is int or kind is UInt:
            if right == 0:
                raise EvaluationError("division by zero")
            result = abs(int(left)) // abs(int(right))
            return checked_integer(-result if (left < 0) != (right < 0) else result, kind)
    raise _no_overload("_/_", left, right)


def _divide(left: float, right: float) -> float:
    if right == 0:
        return math.nan if left == 0 or math.isnan(left) else math.copysign(math.inf, left) * math.copysign(1, right)
    return left / right


def modulo(left: Any, right: Any) -> Any:
    """`left % right`, with the sign of the left."""
    kind = type(left)
    if kind is type(right) and kind in (int, UInt):
        if right == 0:
            raise EvaluationError("modulus by zero")
        result = abs(int(left)) % abs(int(right))
        return checked_integer(-result if left < 0 else result, kind)
    raise _no_overload("_%_", left, right)


def negate(value: Any) -> Any:
    """`-value`."""
    if type(value) is int:
        return checked_integer(-value)
    if type(value) is float:
        return -value
    raise _no_overload("-_", value)


def less(left: Any, right: Any) -> bool:
    """`left < right`; numbers of different types are compared by value."""
    kind, other = type(left), type(right)
    if (kind in _NUMBERS and other in _NUMBERS) or (kind is other and kind in _ORDERED):
        return bool(left < right)
    order = getattr(left, "order", None)
    if order is not None and kind is other:
        return bool(order() < right.order())
    raise _no_overload("_<_", left, right)


def _less_or_equal(left: Any, right: Any) -> bool:
    # Not `not less(right, left)`: NaN is neither.
    return less(left, right) or left == right


BINARY: Mapping[str, Callable[[Any, Any], Any]] = {
    "_+_": add,
    "_-_": subtract,
    "_*_": multiply,
    "_/_": divide,
    "_%_": modulo,
    "_<_": less,
    "_<=_": _less_or_equal,
    "_>_": lambda left, right: less(right, left),
    "_>=_": lambda left, right: _less_or_equal(right, left),
}
