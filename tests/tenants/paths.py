"""Finds the places where code joins a plain string to a path."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator

from tests.tenants.sources import is_constant

_PATH_TYPES = ("Path", "PurePath", "PurePosixPath")
# The beginnings of a string that is a path: a folder of the system, or a variable that is named like a folder.
_SYSTEM_FOLDER = re.compile(r"/(?:dev|etc|mnt|opt|proc|run|sys|tmp|usr|var)/")
_FOLDER_VARIABLE = re.compile(r"(?:folder|directory|dir|root|parent|point|path)$", re.IGNORECASE)


def unvalidated_parts(nodes: Iterable[ast.AST]) -> Iterator[ast.expr]:
    """The variable parts of paths that `below` does not build. A syntax tree has no types, so divisors count too."""
    return (part for node in nodes for part in _joined(node) if not is_constant(part))


def _joined(node: ast.AST) -> list[ast.expr]:
    match node:
        case ast.BinOp(op=ast.Div(), right=part) | ast.AugAssign(op=ast.Div(), value=part):
            return [part]
        case ast.Call(func=ast.Attribute(attr="joinpath")):
            return node.args
        case ast.Call(func=ast.Attribute(attr="join")) if ast.unparse(node.func).endswith("path.join"):
            return node.args[1:]
        case ast.Call(func=ast.Name(id=name), args=[first, *rest]) if name in _PATH_TYPES:
            is_built = isinstance(first, ast.JoinedStr | ast.BinOp)
            return (_joined_as_text(_pieces(first)) or [first]) + rest if is_built else rest
        case ast.JoinedStr() | ast.BinOp(op=ast.Add()):
            return _joined_as_text(_pieces(node))
    return []


def _pieces(node: ast.expr) -> list[ast.expr]:
    """The literals and variables of an f-string or a sum, in order."""
    match node:
        case ast.JoinedStr():
            return [part.value if isinstance(part, ast.FormattedValue) else part for part in node.values]
        case ast.BinOp(op=ast.Add()):
            return [*_pieces(node.left), *_pieces(node.right)]
    return [node]


def _joined_as_text(pieces: list[ast.expr]) -> list[ast.expr]:
    """The parts after the folder, if the pieces form a path and not a sentence."""
    text = "".join(str(piece.value) if isinstance(piece, ast.Constant) else "{}" for piece in pieces)
    in_folder = text.startswith("{}/") and _FOLDER_VARIABLE.search(ast.unparse(pieces[0]))
    parts = pieces[1:] if " " not in text and (in_folder or _SYSTEM_FOLDER.match(text)) else []
    return [part for part in parts if not ast.unparse(part).startswith("FileName(")]
