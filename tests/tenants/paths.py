"""Finds the places where code joins a plain string to a path."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from tests.tenants.sources import is_constant

_PATH_TYPES = ("Path", "PurePath", "PurePosixPath")


def unvalidated_parts(tree: ast.AST) -> Iterator[ast.expr]:
    """The variable parts of paths that `below` does not build. A syntax tree has no types, so divisors count too."""
    return (part for node in ast.walk(tree) for part in _joined(node) if not is_constant(part))


def _joined(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.BinOp(op=ast.Div(), right=part) | ast.AugAssign(op=ast.Div(), value=part):
            return [part]
        case ast.Call(func=ast.Attribute(attr="joinpath")):
            return node.args
        case ast.Call(func=ast.Attribute(attr="join")) if ast.unparse(node.func).endswith("path.join"):
            return node.args[1:]
        case ast.Call(func=ast.Name(id=name), args=[first, *rest]) if name in _PATH_TYPES:
            return node.args if isinstance(first, ast.JoinedStr | ast.BinOp) else rest
    return []
