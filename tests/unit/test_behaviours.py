"""The list of behaviours names tests that exist, on real nodes where needed, and its table says what a run showed."""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

from tests.behaviours.table import Behaviour, behaviours, listed, node_id, results, verdict
from tests.behaviours.upstream import differences

ROOT = Path(__file__).parents[2]


@cache
def functions(file: Path) -> set[str]:
    nodes = ast.walk(ast.parse(file.read_text(encoding="utf-8")))
    return {n.name for n in nodes if isinstance(n, ast.FunctionDef | ast.AsyncFunctionDef)}


def test_each_behaviour_names_tests_that_exist():
    assert len({(b.area, b.text) for b in listed()}) == len(listed()) == 465
    for behaviour in listed():
        assert behaviour.tests, behaviour.text
        for test in behaviour.ours:
            file, _, name = node_id(test).partition("::")
            assert name in functions(ROOT / file), test


def test_what_involves_a_node_is_tested_on_one():
    assert [behaviour.text for behaviour in listed() if behaviour.lacks_a_node] == []
    lines = "a | unit/node/b:c\nd | unit/node/b:c lab/conformance/e:f\ng | suite\nh |\n"
    found = behaviours(f"## sig-node, API only\n{lines}## sig-node\n{lines}")
    assert [(b.area, b.text) for b in found if b.lacks_a_node] == [("sig-node", "a"), ("sig-node", "h")]


def test_differences_from_upstreams_list():
    upstream = ["[sig-a] [Serial] Pods run [Conformance]", "[sig-a] Jobs end", "[sig-b] Jobs end"]
    assert differences(upstream, ["Pods run", "Jobs end", "Old"]) == ["missing: Jobs end", "not upstream: Old"]


def test_a_line_needs_each_runtime_and_the_suites_result(tmp_path):
    case = '<testcase classname="tests.lab.conformance.test_b" name="test_{}">{}</testcase>'
    cases = [("c[docker-x-y]", ""), ("c[containerd-x-y]", "<failure/>"), ("c[docker-z]", ""), ("d[docker]", "")]
    (tmp_path / "r.xml").write_text(f"<testsuite>{''.join(case.format(*each) for each in cases)}</testsuite>")
    (tmp_path / "r.tsv").write_text("result\ttest\treason\npassed\t[sig-a] Old [b]\t\nexcluded\tGone\twhy\n")
    passed = results(tmp_path.iterdir())
    lines = [f"a | lab/conformance/b:{test}" for test in ("c[x-y]", "c[z]", "d")] + ["New | suite: Old", "Gone | suite"]
    verdicts = [verdict(behaviour, passed) for behaviour in behaviours("\n".join(lines))]
    assert verdicts == ["failed", "shown", "shown", "shown", "not run"]


def test_results_of_a_run(tmp_path):
    file = tmp_path / "r.xml"
    cases = (
        '<testcase classname="tests.unit.a.test_b" name="test_c[x]"/>'
        '<testcase classname="tests.unit.a.test_b" name="test_c[y]"><failure/></testcase>'
    )
    file.write_text(f"<testsuites><testsuite>{cases}</testsuite></testsuites>")
    passed = results([file])
    tests = (("unit/a/b:c[x]",), ("unit/a/b:c",), ("unit/a/b:c[x]", "unit/a/b:z"), ())
    assert [verdict(Behaviour("", "", t), passed) for t in tests] == ["shown", "failed", "not run", "open"]
