"""The building blocks of a compiled expression: functions from a `Frame` to a value.

Each step has a cost, in Kubernetes' units of about 0.1 µs. An expression is aborted when it exceeds its `Budget`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from kybern.api.cel.functions import Overload, no_overload
from kybern.api.cel.operators import BINARY
from kybern.api.cel.values import NONE, BudgetError, EvaluationError, Optional, TypeName, UInt, equal, type_name

# The cost limits per expression and per request.
CALL_LIMIT = 1_000_000
REQUEST_LIMIT = 10_000_000


class Budget:
    """The remaining cost allowance, shared by related evaluations."""

    __slots__ = ("left",)

    def __init__(self, limit: int = REQUEST_LIMIT) -> None:
        self.left = limit

    def spend(self, cost: float) -> None:
        """Pay for something.

        Raises:
            BudgetError: when too little is left.
        """
        self.left -= int(cost)
        if self.left < 0:
            raise BudgetError("operation cancelled: actual cost limit exceeded")


class Frame:
    """The variables and budget of an evaluation."""

    __slots__ = ("budget", "variables")

    def __init__(self, variables: dict[str, Any], budget: Budget) -> None:
        self.variables = variables
        self.budget = budget


class Failed:
    """The accumulator holds an error, which a later item of `all` or `exists` may override."""

    __slots__ = ("error",)

    def __init__(self, error: EvaluationError) -> None:
        self.error = error


class Lazy:
    """A variable, or a field of one, that is worked out when it is first read."""

    __slots__ = ("make", "value")

    def __init__(self, make: Callable[[Budget], Any]) -> None:
        self.make: Callable[[Budget], Any] | None = make
        self.value: Any = None

    def read(self, budget: Budget) -> Any:
        """The value.

        Raises:
            EvaluationError: when it has none.
        """
        if self.make is not None:
            self.value = self.make(budget)
            self.make = None
        return self.value


Step = Callable[[Frame], Any]


def constant(value: Any) -> Step:
    """A literal."""
    return lambda frame: value


def variable(name: str) -> Step:
    """The value of a variable."""

    def run(frame: Frame) -> Any:
        frame.budget.left -= 1
        try:
            value = frame.variables[name]
        except KeyError:
            raise EvaluationError(f"no such attribute(s): {name}") from None
        if type(value) is Failed:
            raise value.error
        return value.read(frame.budget) if type(value) is Lazy else value

    return run


# --- fields and items


_ESCAPES = (("__underscores__", "__"), ("__dot__", "."), ("__dash__", "-"), ("__slash__", "/"))
KEYWORDS = frozenset((
    "true", "false", "null", "in", "as", "break", "const", "continue", "else", "for", "function", "if", "import", "let",
    "loop", "package", "namespace", "return", "var", "void", "while",
))  # fmt: skip


def unescaped(name: str) -> str:
    """The field that an expression means by a name: `a__dash__b` is `a-b`, `__namespace__` is `namespace`."""
    if name[:2] == name[-2:] == "__" and name[2:-2] in KEYWORDS:
        return name[2:-2]
    for escape, text in _ESCAPES:
        name = name.replace(escape, text)
    return name


def _key(value: dict[Any, Any], name: str) -> Any:
    """The key of a map under which a field is."""
    return unescaped(name) if "__" in name and name not in value else name


def field(operand: Step, name: str) -> Step:
    """`operand.name`."""

    def run(frame: Frame) -> Any:
        value = operand(frame)
        frame.budget.left -= 1
        if isinstance(value, dict):
            key = _key(value, name)
            if key not in value:
                raise EvaluationError(f"no such key: {key}")
            field_value = value[key]
            return field_value.read(frame.budget) if type(field_value) is Lazy else field_value
        if isinstance(value, Optional):
            return _optional_item(frame, value, name)
        raise EvaluationError(f"no such overload: {type_name(value)} has no fields")

    return run


def has(operand: Step, name: str) -> Step:
    """`has(operand.name)`."""

    def run(frame: Frame) -> bool:
        value = operand(frame)
        frame.budget.left -= 1
        if isinstance(value, Optional):
            value = value.value if value.present else {}
        if not isinstance(value, dict):
            raise EvaluationError(f"no such overload: {type_name(value)} has no fields")
        return _key(value, name) in value

    return run


def item(value: Any, key: Any) -> Any:
    """`value[key]`.

    Raises:
        EvaluationError: when there is none.
    """
    if isinstance(value, dict):
        if key not in value or isinstance(key, bool):
            raise EvaluationError(f"no such key: {key}")
        return value[key]
    if isinstance(value, list):
        if isinstance(key, float) and key.is_integer():
            key = int(key)
        if not isinstance(key, int) or isinstance(key, bool):
            raise EvaluationError(f"unsupported index type '{type_name(key)}' in list")
        if not 0 <= key < len(value):
            raise EvaluationError(f"index out of bounds: {key}")
        return value[key]
    raise EvaluationError(f"no such overload: _[_]({type_name(value)}, {type_name(key)})")


def _optional_item(frame: Frame, value: Any, key: Any) -> Optional:
    if isinstance(value, Optional):
        if not value.present:
            return NONE
        value = value.value
    if isinstance(value, dict) and isinstance(key, str):
        key = _key(value, key)
    try:
        element = item(value, key)
    except EvaluationError:
        return NONE
    return Optional(element.read(frame.budget) if type(element) is Lazy else element)


def index(operand: Step, key: Step, *, optional: bool = False) -> Step:
    """`operand[key]`, or with `optional` `operand[?key]` and `operand.?key`."""

    def run(frame: Frame) -> Any:
        value, at = operand(frame), key(frame)
        frame.budget.left -= 1
        if optional or isinstance(value, Optional):
            return _optional_item(frame, value, at)
        element = item(value, at)
        return element.read(frame.budget) if type(element) is Lazy else element

    return run


# --- operators


def _truth(value: Any, operator: str) -> bool:
    if value is True or value is False:
        return bool(value)
    raise EvaluationError(f"no such overload: {operator}({type_name(value)})")


def logical(left: Step, right: Step, *, decides: bool) -> Step:
    """`left || right` (decided by a true side) or `left && right` (by a false one), whatever the other side is."""
    operator = "_||_" if decides else "_&&_"

    def run(frame: Frame) -> bool:
        try:
            if _truth(left(frame), operator) is decides:
                return decides
        except EvaluationError:
            if _truth(right(frame), operator) is decides:
                return decides
            raise
        return _truth(right(frame), operator)

    return run


def conditional(test: Step, yes: Step, no: Step) -> Step:
    """`test ? yes : no`."""
    return lambda frame: yes(frame) if _truth(test(frame), "_?_:_") else no(frame)


def size(value: Any) -> int:
    """The cost of scanning a value: one unit per item or per ten characters."""
    if isinstance(value, str | bytes):
        return len(value) // 10
    return len(value) if isinstance(value, list | dict) else 0


def binary(operator: str, left: Step, right: Step) -> Step:
    """An operator on two values."""
    calculate = BINARY[operator]

    def run(frame: Frame) -> Any:
        left_value, right_value = left(frame), right(frame)
        frame.budget.spend(1 + (size(left_value) + size(right_value) if type(left_value) is not int else 0))
        return calculate(left_value, right_value)

    return run


def equality(left: Step, right: Step, *, expected: bool) -> Step:
    """`left == right`, or `!=`."""

    def run(frame: Frame) -> bool:
        left_value, right_value = left(frame), right(frame)
        frame.budget.spend(1 + min(size(left_value), size(right_value)))
        return equal(left_value, right_value) is expected

    return run


def contained(value: Step, items: Step) -> Step:
    """`value in items`: an item of a list, or a key of a map."""

    def run(frame: Frame) -> bool:
        needle, container = value(frame), items(frame)
        if isinstance(container, dict):
            frame.budget.left -= 1
            return type(needle) in (str, int, UInt, bool) and needle in container
        if not isinstance(container, list):
            raise EvaluationError(f"no such overload: @in({type_name(needle)}, {type_name(container)})")
        frame.budget.spend(1 + len(container) * (1 + size(needle)))
        # Python's own search is quicker, and finds everything that is equal in CEL.
        return needle in container and any(equal(needle, element) for element in container)

    return run


def inverted(operand: Step) -> Step:
    """`!operand`."""
    return lambda frame: not _truth(operand(frame), "!_")


def not_strictly_false(operand: Step) -> Step:
    """Whether a value is anything other than false, errors included."""

    def run(frame: Frame) -> bool:
        try:
            return operand(frame) is not False
        except EvaluationError:
            return True

    return run


def alternative(optional: Step, other: Step, *, unwrap: bool) -> Step:
    """`optional.orValue(other)` (which unwraps the value) or `optional.or(other)`."""

    def run(frame: Frame) -> Any:
        value = optional(frame)
        if not isinstance(value, Optional):
            raise EvaluationError(f"no such overload: orValue({type_name(value)})")
        if value.present:
            return value.value if unwrap else value
        return other(frame)

    return run


# --- functions


# The cost of these is the product of their arguments' sizes.
_PRODUCTS = frozenset((
    "matches", "find", "findAll", "contains", "replace", "split", "distinct",
    "sets.contains", "sets.equivalent", "sets.intersects",
))  # fmt: skip


def _cost(name: str, values: Sequence[Any]) -> int:
    if name == "size":
        return 1
    sizes = [size(v) for v in values]
    if name not in _PRODUCTS:
        return 1 + sum(sizes)
    other = len(values[1]) // 4 if len(sizes) > 1 and isinstance(values[1], str) else sizes[-1]
    return 1 + (sizes[0] + 1) * max(other, 1)


def call(name: str, overloads: Sequence[Overload], arguments: Sequence[Step]) -> Step:
    """A function call; the overload is chosen at run time."""

    def run(frame: Frame) -> Any:
        values = tuple(argument(frame) for argument in arguments)
        frame.budget.spend(_cost(name, values))
        for overload in overloads:
            if overload.takes(values):
                return overload.call(*values)
        raise no_overload(name, values)

    return run


# --- lists and maps


def make_list(items: Sequence[Step], optional: frozenset[int]) -> Step:
    """`[a, ?b]`."""

    def run(frame: Frame) -> list[Any]:
        frame.budget.left -= 10
        result = []
        for place, step in enumerate(items):
            value = step(frame)
            if place in optional:
                if not value.present:
                    continue
                value = value.value
            result.append(value)
        return result

    return run


def make_map(entries: Sequence[tuple[Step, Step, bool]]) -> Step:
    """`{"a": b, ?"c": d}`; keys, values, and which of them are optional."""

    def run(frame: Frame) -> dict[Any, Any]:
        frame.budget.left -= 30
        result = {}
        for name, step, optional in entries:
            key, value = name(frame), step(frame)
            if type(key) not in (str, int, UInt, bool):
                raise EvaluationError(f"unsupported key type: {type_name(key)}")
            if optional:
                if not value.present:
                    continue
                value = value.value
            if key in result:
                raise EvaluationError(f"Failed with repeated key: {key}")
            result[key] = value
        return result

    return run


TYPES = {
    name: TypeName(known)
    for name, known in {
        **{n: n for n in ("bool", "int", "uint", "double", "string", "bytes", "list", "map", "null_type", "type")},
        "google.protobuf.Timestamp": "google.protobuf.Timestamp",
        "google.protobuf.Duration": "google.protobuf.Duration",
        "net.IP": "net.IP",
        "net.CIDR": "net.CIDR",
        "kubernetes.Quantity": "kubernetes.Quantity",
        "kubernetes.URL": "kubernetes.URL",
    }.items()
}
