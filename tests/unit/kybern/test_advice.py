"""Findings are read on laptops and phones, so a step that needs root says on which machine."""

from __future__ import annotations

import ast
import re

from tests.manual import ROOT

_PLACE = re.compile(r"\b[Oo]n\b|\bthere\b|\bof (\{|the master)|\bevery master\b")


def test_a_step_with_sudo_says_where_it_is_typed():
    sources = (path.read_text() for package in ("kybern", "master", "node") for path in (ROOT / package).rglob("*.py"))
    steps = [
        [ast.unparse(argument) for argument in call.args]
        for source in sources
        if "sudo " in source and "Next(" in source
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "Next" and len(call.args) == 2
    ]
    with_sudo = [text for text, command in steps if "sudo " in command and not text.isidentifier()]
    assert with_sudo
    assert [text for text in with_sudo if not _PLACE.search(text)] == []
