"""The syntax trees of the product's modules, and the lists beside this file."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[2]


def modules(*folders: str) -> Iterator[tuple[str, list[ast.AST]]]:
    """The path and the nodes of each module in the folders, without generated code."""
    for folder in folders:
        for path in sorted((ROOT / folder).rglob("*.py")):
            if not path.is_relative_to(ROOT / "kybern/pb"):
                yield str(path.relative_to(ROOT)), nodes_of(path.read_bytes())


def nodes_of(source: str | bytes) -> list[ast.AST]:
    """Every node of a module's syntax tree, beginning with the module."""
    return list(ast.walk(ast.parse(source)))


def is_constant(node: ast.expr) -> bool:
    """Whether an expression is a literal, a constant's name, or a choice between these."""
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.isupper()
        case ast.IfExp():
            return is_constant(node.body) and is_constant(node.orelse)
    return isinstance(node, ast.Constant)


def listed(name: str) -> list[str]:
    """The lines of a list, without comments."""
    lines = Path(__file__).with_name(name).read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line and not line.startswith("#")]
