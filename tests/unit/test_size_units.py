"""Messages give sizes in one kind of unit, which `kybern.formatting.size` prints."""

from __future__ import annotations

import ast
import re

from tests.manual import ROOT

_DECIMAL_UNIT = re.compile(r" [kMGT]B\b")


def strings_in(source: str) -> list[str]:
    """The strings of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    constants = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
    return [value for value in constants if isinstance(value, str)]


def test_no_message_has_a_decimal_unit() -> None:
    packages = ("kybern", "master", "node", "store", "cli", "lab")
    sources = {path: path.read_text() for package in packages for path in (ROOT / package).rglob("*.py")}
    # Parsing every module would take many seconds.
    suspects = (path for path, source in sources.items() if _DECIMAL_UNIT.search(source))
    texts = ((path, text) for path in suspects for text in strings_in(sources[path]))
    assert [(path.name, text) for path, text in texts if _DECIMAL_UNIT.search(text)] == []
