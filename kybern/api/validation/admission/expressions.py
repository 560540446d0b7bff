"""Compiles and validates the expressions of admission policies and match conditions."""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

from kybern.api import cel
from kybern.api.cel import CompileError, Declared, Program
from kybern.api.field_errors import Causes, invalid

VARIABLES: Mapping[str, Declared | None] = {
    "object": None, "oldObject": None, "request": None, "params": None, "namespaceObject": None, "variables": None,
    "authorizer": None,
}  # fmt: skip


@lru_cache(maxsize=4096)
def compiled(text: str, result: str = "") -> Program:
    """A compiled expression; each write evaluates the same ones.

    Raises:
        CompileError: when it is malformed.
    """
    return cel.compile_expression(text, VARIABLES, result)


def validate(text: str, path: str, out: Causes, result: str = "") -> None:
    """Reject an expression that cannot be compiled, or is of another type."""
    try:
        compiled(text, result)
    except CompileError as error:
        out.append(invalid(path, text, f"compilation failed: {error}"))
