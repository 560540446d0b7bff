"""Expressions in CEL, the language of validation rules, admission policies and match conditions.

    program = cel.compile_expression("object.spec.replicas <= 5", {"object": None}, "bool")
    program.evaluate({"object": document})          # True, False, or an EvaluationError

Variables hold JSON values. An evaluation stops when it exceeds its `Budget`, which several may share; `cel.evaluated`
moves expensive ones off the event loop. Declaring variables with a schema (`Declared`) lets the compiler find unknown
fields and wrong types, and estimate the worst-case cost.
"""

from kybern.api.cel.declarations import REQUEST_SIZE, Declared
from kybern.api.cel.programs import Program, compile_expression, evaluated
from kybern.api.cel.running import CALL_LIMIT, REQUEST_LIMIT, Budget, Lazy
from kybern.api.cel.values import NONE, BudgetError, CompileError, EvaluationError, Optional, to_json

__all__ = [
    "CALL_LIMIT",
    "NONE",
    "REQUEST_LIMIT",
    "REQUEST_SIZE",
    "Budget",
    "BudgetError",
    "CompileError",
    "Declared",
    "EvaluationError",
    "Lazy",
    "Optional",
    "Program",
    "compile_expression",
    "evaluated",
    "to_json",
]
