"""The source has one constant a line, and no arithmetic on booleans."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SOURCE_PACKAGES = ("kybern", "master", "node", "store", "cli", "lab")
_PREDICATE = re.compile(r"bool|any|all|isinstance|exists|startswith|endswith|_?(is|has)_\w+")
# Matching every node of the source against the patterns below would take seconds.
_CHECKED = {ast.arg, ast.AnnAssign, ast.Assign, ast.BinOp, ast.AugAssign}


def _is_boolean(node: ast.expr, flags: set[str]) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=values):
            return all(_is_boolean(value, flags) for value in values)
        case ast.Name(id=name):
            return name in flags or bool(_PREDICATE.fullmatch(name))
        case ast.Attribute(attr=name):
            return bool(_PREDICATE.fullmatch(name))
        case ast.Call(func=function):
            return _is_boolean(function, flags)
    return False


def _flags(nodes: list[ast.AST]) -> set[str]:
    """The names that a module annotates as `bool`, and never as anything else."""
    types: dict[str, set[bool]] = {}
    for node in nodes:
        match node:
            case ast.arg(arg=name, annotation=kind) | ast.AnnAssign(target=ast.Name(id=name), annotation=kind):
                types.setdefault(name, set()).add(isinstance(kind, ast.Name) and kind.id == "bool")
    return {name for name, is_bool in types.items() if all(is_bool)}


def violations(source: str) -> Iterator[tuple[int, str]]:
    nodes = [node for node in ast.walk(ast.parse(source)) if type(node) in _CHECKED]
    flags = _flags(nodes)
    for node in nodes:
        match node:
            case ast.Assign(targets=[ast.Tuple(elts=names)], value=ast.Tuple()):
                if all(isinstance(name, ast.Name) and name.id.isupper() for name in names):
                    yield node.lineno, "give each constant its own line"
            case ast.BinOp(left, operator, right) | ast.AugAssign(left, operator, right):
                is_arithmetic = isinstance(operator, ast.Add | ast.Sub | ast.Mult)
                if is_arithmetic and (_is_boolean(left, flags) or _is_boolean(right, flags)):
                    yield node.lineno, "write a condition instead of calculating with a boolean"


@pytest.mark.parametrize("package", SOURCE_PACKAGES)
def test_one_constant_a_line_and_no_arithmetic_on_booleans(package: str) -> None:
    files = (file for file in sorted((ROOT / package).rglob("*.py")) if not file.is_relative_to(ROOT / "kybern/pb"))
    wrong = [f"{file}:{line}: {rule}" for file in files for line, rule in violations(file.read_text(encoding="utf-8"))]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize("source", ["A, _B = 1, 2", "'s' * (n > 1)", "n += not a", "def f(on: bool): ['-f'] * on"])
def test_a_violation_is_found(source: str) -> None:
    assert list(violations(source))
