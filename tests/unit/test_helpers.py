"""What tests share lives in a helper module or a conftest.py, so that changing one test file breaks no other."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
# Parsing all files would take seconds, so only import statements that mention a test are parsed.
_IMPORT = re.compile(r"^ *(from \S+ import \([^)]*\)|from \S+ import .*|import [\w.]+(?:(?:,| as) [\w.]+)*)", re.M)


def imported_test_modules(source):
    for statement in _IMPORT.findall(source):
        if "test_" in statement:
            match ast.parse(statement).body[0]:
                case ast.ImportFrom(module=module, names=names, level=level):
                    dotted = [f"{'.' * level}{module or ''}.{alias.name}" for alias in names]
                case ast.Import(names=names):
                    dotted = [alias.name for alias in names]
            yield from (name for name in dotted if re.match(r"(tests|\.).*\btest_", name))


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("from tests.unit.test_a import b", True),
        ("def f():\n    from tests.unit import (\n        a,\n        test_b as b,\n    )", True),
        ("import os, tests.unit.test_a as a", True),
        ("from .test_a import b", True),
        ("from . import test_a", True),
        ("from aiohttp.test_utils import TestServer", False),
        ("from tests.unit.a import latest_b  # not test_c", False),
    ],
)
def test_each_form_of_import_is_found(source, found):
    assert any(imported_test_modules(source)) == found


def test_nothing_imports_from_a_test_file():
    files = [file for folder in ("tests", "bench", "docs", "lab") for file in (ROOT / folder).rglob("*.py")]
    found = [
        f"{file.relative_to(ROOT)}: {name}"
        for file in files
        for name in imported_test_modules(file.read_text(encoding="utf-8"))
    ]
    assert not found, "move these to a helper module or a conftest.py beside the test file"
