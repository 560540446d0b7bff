"""Estimates the worst-case cost of an expression from the cost of each step and the maximum length of each loop.

An estimate must not exceed Kubernetes' own: published definitions are tuned to just fit its limits.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from kybern.api.cel.comprehensions import MACROS
from kybern.api.cel.declarations import MAX_REQUEST_BYTES, Declared
from kybern.api.cel.interpreter import unescaped
from kybern.pb.cel import syntax_pb2 as syntax


@dataclass(frozen=True, slots=True)
class Estimate:
    """The cost of computing a value, and its size."""

    cost: float = 0
    # Items of a list or map, characters of a text; 1 for everything else.
    size: float = 1
    # The declaration of the value, or of the items of a computed list.
    declared: Declared | None = None
    item: Estimate | None = None


Scope = Mapping[str, Estimate]
_UNKNOWN = Estimate(size=MAX_REQUEST_BYTES)


def estimate(expression: syntax.Expr, variables: Mapping[str, Declared | None]) -> int:
    """The highest price of an expression."""
    scope = {name: _declared(declared) for name, declared in variables.items()}
    return int(_cost(expression, scope).cost)


def _declared(declared: Declared | None) -> Estimate:
    return _UNKNOWN if declared is None else Estimate(size=declared.max_size, declared=declared)


def _item(value: Estimate) -> Estimate:
    """An item of a list or map, which costs nothing by itself."""
    if value.item is not None:
        return replace(value.item, cost=0)
    if value.declared is not None and value.declared.element is not None:
        return _declared(value.declared.element)
    return _UNKNOWN


def _cost(node: syntax.Expr, scope: Scope) -> Estimate:
    kind = node.WhichOneof("kind") or ""
    return _KINDS[kind](getattr(node, kind), scope)


def _constant(node: syntax.Constant, _: Scope) -> Estimate:
    return Estimate(size=len(node.string_value or node.bytes_value) or 1)


def _ident(node: syntax.Ident, scope: Scope) -> Estimate:
    return replace(scope.get(node.name, Estimate()), cost=1)


def _select(node: syntax.Select, scope: Scope) -> Estimate:
    operand = _cost(node.operand, scope)
    if node.test_only:
        return Estimate(operand.cost)
    return replace(_field(operand, node.field), cost=operand.cost + 1)


def _field(operand: Estimate, name: str) -> Estimate:
    declared = operand.declared
    if declared is None or declared.kind != "object":
        return _item(operand)
    child = declared.fields.get(unescaped(name))
    return _declared(child)


def _list(node: syntax.List, scope: Scope) -> Estimate:
    items = [_cost(n, scope) for n in node.elements]
    largest = max(items, key=lambda i: i.size, default=None)
    return Estimate(10 + sum(i.cost for i in items), len(items), item=largest)


def _struct(node: syntax.Struct, scope: Scope) -> Estimate:
    values = [_cost(entry.value, scope) for entry in node.entries]
    keys = sum(_cost(entry.map_key, scope).cost for entry in node.entries if entry.WhichOneof("key") == "map_key")
    largest = max(values, key=lambda v: v.size, default=None)
    return Estimate((40 if node.message_name else 30) + keys + sum(v.cost for v in values), len(values), item=largest)


def _comprehension(node: syntax.Comprehension, scope: Scope) -> Estimate:
    over, first = _cost(node.iter_range, scope), _cost(node.accu_init, scope)
    builds_list = node.accu_init.WhichOneof("kind") == "list"
    # A loop over a map sees its keys. No schema can bound those, so Kubernetes counts them as empty.
    item = Estimate(size=0) if over.declared is not None and over.declared.kind == "map" else _item(over)
    accumulated = Estimate(size=over.size, item=item) if builds_list else first
    inner = {**scope, node.iter_var: item, node.accu_var: accumulated}
    condition, step = _cost(node.loop_condition, inner), _cost(node.loop_step, inner)
    if builds_list:
        # The appended value determines the item type.
        inner[node.accu_var] = replace(accumulated, item=_appended_item(node.loop_step, inner) or item)
    result = _cost(node.result, inner)
    total = over.cost + first.cost + over.size * (condition.cost + step.cost) + result.cost
    return replace(result, cost=total)


def _appended_item(step: syntax.Expr, scope: Scope) -> Estimate | None:
    call = step.call
    if call.function == "_?_:_":
        return _appended_item(call.args[1], scope)
    if call.function == "_+_" and call.args[1].WhichOneof("kind") == "list":
        return _cost(call.args[1].list.elements[0], scope)
    return None


# --- calls


def _call(node: syntax.Call, scope: Scope) -> Estimate:
    name = node.function
    if name in MACROS and node.HasField("target"):
        return _macro(node, scope)
    targets = [node.target] if node.HasField("target") else []
    values = [_cost(n, scope) for n in (*targets, *node.args)]
    spent = sum(v.cost for v in values)
    if name == "_?._":
        return replace(_field(values[0], node.args[1].constant.string_value), cost=spent + 1)
    special = _CALLS.get(name)
    if special is not None:
        result = special(values)
        return replace(result, cost=result.cost + spent)
    # Most functions scan a string or list once and return part of it.
    largest = max(values, key=lambda v: v.size, default=Estimate())
    return replace(largest, cost=spent + 1 + largest.size * 0.1)


def _macro(node: syntax.Call, scope: Scope) -> Estimate:
    over = _cost(node.target, scope)
    names = [a.ident.name for a in node.args[:2]]
    inner = {**scope, names[0]: Estimate(), names[-1]: _item(over)}
    parts = [_cost(n, inner) for n in node.args[1:] if n.WhichOneof("kind") != "ident" or n.ident.name not in names]
    total = over.cost + over.size * (1 + sum(p.cost for p in parts))
    return Estimate(total, over.size, item=parts[-1] if parts else None)


def _comparison_cost(values: Sequence[Estimate]) -> Estimate:
    return Estimate(min(v.size for v in values) * 0.1)


def _concatenation_cost(values: Sequence[Estimate]) -> Estimate:
    left, right = values
    if left.size == right.size == 1:
        return Estimate(1)
    size = left.size + right.size
    lists = left.item or (left.declared is not None and left.declared.kind == "list")
    return replace(left, cost=1 if lists else size * 0.1, size=size)


def _search_cost(values: Sequence[Estimate]) -> Estimate:
    return Estimate((values[0].size + 1) * 0.1 * max(1, values[1].size * 0.25), values[0].size)


def _conditional_cost(values: Sequence[Estimate]) -> Estimate:
    """Only one branch runs: the cheaper one is taken off the sum of the arguments."""
    return replace(max(values[1:], key=lambda v: v.size), cost=-min(v.cost for v in values[1:]))


def _identity_cost(values: Sequence[Estimate]) -> Estimate:
    return replace(max(values, key=lambda v: v.size), cost=1)


def _parse_cost(values: Sequence[Estimate]) -> Estimate:
    """One pass over a text gives a small value."""
    return Estimate(max(1, values[0].size * 0.1))


def _index_cost(values: Sequence[Estimate]) -> Estimate:
    return replace(_item(values[0]), cost=1)


def _fixed_cost(cost: float) -> Callable[[Sequence[Estimate]], Estimate]:
    return lambda values: Estimate(cost)


def _traversal_cost(values: Sequence[Estimate]) -> Estimate:
    return Estimate(values[0].size * max(1, _item(values[0]).size * 0.1))


def _membership(values: Sequence[Estimate]) -> Estimate:
    declared = values[1].declared
    return Estimate(1 if declared is not None and declared.kind == "map" else values[1].size)


def _sets(values: Sequence[Estimate]) -> Estimate:
    return Estimate(1 + values[-2].size * values[-1].size)


_CALLS: Mapping[str, Callable[[Sequence[Estimate]], Estimate]] = {
    **dict.fromkeys(("_==_", "_!=_", "_<_", "_<=_", "_>_", "_>=_"), _comparison_cost),
    **dict.fromkeys(("_&&_", "_||_", "@not_strictly_false"), _fixed_cost(0)),
    **dict.fromkeys(("!_", "-_", "_-_", "_*_", "_/_", "_%_", "hasValue", "type", "isURL", "charAt"), _fixed_cost(1)),
    **dict.fromkeys(("int", "uint", "double", "bool", "duration", "timestamp"), _fixed_cost(1)),
    **dict.fromkeys(("dyn", "string", "value", "or", "orValue"), _identity_cost),
    **dict.fromkeys(("quantity", "isQuantity", "ip", "isIP", "cidr", "isCIDR", "semver", "isSemver"), _parse_cost),
    **dict.fromkeys(("url", "indexOf", "lastIndexOf"), _parse_cost),
    **dict.fromkeys(("find", "findAll"), _search_cost),
    "matches": lambda values: Estimate(_search_cost(values).cost),
    **dict.fromkeys(("_[_]", "_[?_]"), _index_cost),
    **dict.fromkeys(("isSorted", "sum", "min", "max"), _traversal_cost),
    **dict.fromkeys(("equivalent", "intersects"), _sets),
    "contains": lambda values: Estimate(1 + values[0].size * 0.1 * max(1, values[1].size * 0.1)),
    "_+_": _concatenation_cost,
    "_?_:_": _conditional_cost,
    "@in": _membership,
    "size": _fixed_cost(1),
    "startsWith": lambda values: Estimate(values[1].size * 0.1),
    "endsWith": lambda values: Estimate(values[1].size * 0.1),
}

_KINDS: Mapping[str, Callable[[Any, Scope], Estimate]] = {
    "constant": _constant,
    "ident": _ident,
    "select": _select,
    "list": _list,
    "struct": _struct,
    "comprehension": _comprehension,
    "call": _call,
}
