"""The table of the long suite `mutants`, which passes over a function that it does not find."""

import ast

import pytest

from lab.paths import project_root
from tests.mutants.areas import AREAS

ROOT = project_root()


def functions_in(path):
    nodes = ast.walk(ast.parse((ROOT / path).read_text()))
    return {node.name for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}


@pytest.mark.parametrize("area", AREAS)
def test_each_function_to_mutate_exists(area):
    code = AREAS[area].code
    assert [(path, name) for path in code for name in set(code[path].split()) - functions_in(path)] == []


@pytest.mark.parametrize("area", AREAS)
def test_the_tests_of_each_area_exist(area):
    assert [path for path in AREAS[area].tests if not (ROOT / "tests" / path).exists()] == []
