"""Expressions in CEL, the language of validation rules, admission policies and match conditions.

    program = cel.compile_expression("object.spec.replicas <= 5", {"object": None}, "bool")
    program.evaluate({"object": document})          # True, False, or an EvaluationError

Variables hold JSON values. An evaluation stops when it exceeds its `Budget`, which several may share;
`cel.run_evaluation` moves expensive ones off the event loop. Declaring variables with a schema (`Declared`) lets the
compiler find unknown fields and wrong types, and estimate the worst-case cost.

Counterpart: cel-go and k8s.io/apiserver/pkg/cel.
"""

from kybern.api.cel.declarations import MAX_REQUEST_BYTES, Declared
from kybern.api.cel.interpreter import CALL_LIMIT, REQUEST_LIMIT, Budget, Lazy
from kybern.api.cel.program import Program, compile_expression, run_evaluation
from kybern.api.cel.values import NONE, BudgetError, CompileError, EvaluationError, Optional, to_json

__all__ = [
    "CALL_LIMIT",
    "MAX_REQUEST_BYTES",
    "NONE",
    "REQUEST_LIMIT",
    "Budget",
    "BudgetError",
    "CompileError",
    "Declared",
    "EvaluationError",
    "Lazy",
    "Optional",
    "Program",
    "compile_expression",
    "run_evaluation",
    "to_json",
]
