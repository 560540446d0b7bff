"""What expressions may cost, before and while they are evaluated."""

import threading

import pytest

from kybern.api import cel
from kybern.api.cel.program import INLINE_COST_LIMIT

ITEMS = {"type": "array", "maxItems": 10, "items": {"type": "string", "maxLength": 10}}


def cost(text, schema):
    return cel.compile_expression(text, {"self": cel.Declared(schema)}).cost


def test_cost_estimate_follows_schema_limits():
    bounded = cost("self.all(x, x.startsWith('a'))", ITEMS)
    longer = cost("self.all(x, x.startsWith('a'))", {**ITEMS, "maxItems": 100})
    unbounded = cost("self.all(x, x.startsWith('a'))", {**ITEMS, "maxItems": None})
    assert bounded < 100
    assert 8 * bounded < longer < 12 * bounded
    assert unbounded > 1_000_000


@pytest.mark.parametrize(
    ("text", "of_kubernetes"),
    [
        ("has(self.s) != has(self.t)", 3),
        ("duration(self.s) > duration(self.t)", 7),
        ("int(self.s) > 0", 4),
        ("self.s != ''", 2),
        ("self.?s.orValue('') == 'a'", 4),
        ("'a' in self.m", 3),
        ("self.m.all(k, k.matches('^[a-z]+[0-9]*$'))", 67),
        ("!self.s.matches('^a+$')", 315_000),
        ("self.n > 1 ? self.s == self.t : self.s != self.t", 315_000),
        ("quantity(self.s).isLessThan(quantity(self.t))", 630_000),
    ],
)
def test_no_rule_is_estimated_higher_than_by_kubernetes(text, of_kubernetes):
    """The figures follow from kube-apiserver 1.34's refusals; the large ones are rounded up."""
    string = {"type": "string"}
    labels = {"type": "object", "maxProperties": 8, "additionalProperties": string}
    fields = {"s": string, "t": string, "n": {"type": "integer"}, "m": labels}
    assert 0 < cost(text, {"type": "object", "properties": fields}) <= of_kubernetes


def test_nested_loops_multiply():
    assert cost("self.all(x, self.all(y, x == y || x != y))", ITEMS) > 9 * cost("self.all(x, x == x)", ITEMS)


def test_cost_limit_ends_evaluation():
    program = cel.compile_expression("self.all(x, self.all(y, self.all(z, x + y + z > -1)))", {"self": None})
    assert program.evaluate({"self": [0] * 5}) is True
    with pytest.raises(cel.BudgetError):
        program.evaluate({"self": [0] * 500})


def test_string_length_is_limited():
    doubled = "cel.bind(a, self + self, cel.bind(b, a + a, cel.bind(c, b + b, cel.bind(d, c + c, d + d))))"
    program = cel.compile_expression(f"{doubled}.size()", {"self": None})
    assert program.evaluate({"self": "x"}) == 32
    with pytest.raises(cel.BudgetError):
        program.evaluate({"self": "x" * 1_000_000})
    joined = cel.compile_expression("self.map(x, self[0]).join('')", {"self": None})
    with pytest.raises(cel.EvaluationError, match="longer than"):
        joined.evaluate({"self": ["x" * 100_000] * 100})


def test_a_budget_is_shared():
    budget = cel.Budget(100)
    program = cel.compile_expression("self.all(x, x > 0)", {"self": None})
    program.evaluate({"self": [1] * 10}, budget)
    assert 0 < budget.left < 80
    with pytest.raises(cel.BudgetError):
        for _ in range(10):
            program.evaluate({"self": [1] * 10}, budget)


async def test_costly_evaluation_is_offloaded():
    program = cel.compile_expression("self.all(x, self.all(y, x == y))", {"self": None})
    threads = []

    def call(limit):
        threads.append(threading.current_thread() is threading.main_thread())
        return program.evaluate({"self": [1] * 200}, cel.Budget(limit))

    assert await cel.run_evaluation(call) is True
    assert threads == [True, False]
    with pytest.raises(cel.BudgetError):
        await cel.run_evaluation(call, INLINE_COST_LIMIT)


def test_regex_does_not_backtrack():
    program = cel.compile_expression("self.matches('^(a+)+$')", {"self": None})
    assert program.evaluate({"self": "a" * 10_000 + "b"}) is False
