"""The conformance tests of Kubernetes, and whether what stands for each of them has passed.

`list.txt` has an upstream test a line. Our tests' results are in pytest's `--junitxml` files, and those of upstream's
suite in the `results.tsv` of `make conformance`.

    python -m tests.behaviours.table .kybern/results/e2e-conformance-docker/{newer.xml,results.tsv}
"""

from __future__ import annotations

import re
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from tests.e2e.results import FAILED, PASSED, PASSED_ALONE

LIST = Path(__file__).parent / "list.txt"
# Where the tests on real nodes are. Their first parameter is the runtime, which the list leaves out.
ON_NODES = "lab/conformance"
_SUITE = "suite: "


@dataclass(frozen=True)
class Behaviour:
    """What a cluster does, and the tests that show it, as `folder/file:name`, or as `suite: NAME` for upstream's."""

    area: str
    text: str
    tests: tuple[str, ...]

    @property
    def ours(self) -> tuple[str, ...]:
        """The tests that pytest runs."""
        return tuple(test for test in self.tests if not test.startswith(_SUITE))

    @property
    def lacks_a_node(self) -> bool:
        """Whether it involves a node, and still has no test that runs on one."""
        on_nodes = (test.startswith((f"{ON_NODES}/", _SUITE)) for test in self.tests)
        return not self.area.endswith("API only") and not any(on_nodes)


def without_tags(name: str) -> str:
    """An upstream test's name as the list has it."""
    return " ".join(re.sub(r"\[[^]]*\]", "", name).split())


def node_id(test: str) -> str:
    """What selects one of our tests in pytest, with all of its parameters."""
    path, _, name = test.partition(":")
    folder, _, module = path.rpartition("/")
    return f"tests/{folder}/test_{module}.py::test_{name.partition('[')[0]}"


def listed() -> list[Behaviour]:
    """The behaviours of `list.txt`."""
    return list(behaviours(LIST.read_text(encoding="utf-8")))


def behaviours(text: str) -> Iterator[Behaviour]:
    """The behaviours of a list."""
    area = ""
    for line in text.splitlines():
        if line.startswith("## "):
            area = line[3:]
        elif line and not line.startswith("#"):
            words, _, tests = line.partition(" |")
            tests = f"{_SUITE}{words}" if tests.strip() == "suite" else tests.strip()
            yield Behaviour(area, words, (tests,) if tests.startswith(_SUITE) else tuple(tests.split()))


def results(files: Iterable[Path]) -> Mapping[str, bool]:
    """Whether each test of a run passed, by its name with and without its parameters."""
    passed_by_test: dict[str, bool] = {}
    for file in files:
        for name, passed in _of_suite(file) if file.suffix == ".tsv" else _of_pytest(file):
            for key in {name, name.partition("[")[0]}:
                passed_by_test[key] = passed and passed_by_test.get(key, True)
    return passed_by_test


def _of_pytest(file: Path) -> Iterator[tuple[str, bool]]:
    for case in ElementTree.parse(file).iter("testcase"):
        folder, _, module = case.get("classname", "").removeprefix("tests.").replace(".", "/").rpartition("/")
        name = case.get("name", "").removeprefix("test_")
        if folder == ON_NODES:
            name = re.sub(r"\[\w+-?", "[", name, count=1).removesuffix("[]")
        passed = not {child.tag for child in case} & {"failure", "error", "skipped"}
        yield f"{folder}/{module.removeprefix('test_')}:{name}", passed


def _of_suite(file: Path) -> Iterator[tuple[str, bool]]:
    for line in file.read_text(encoding="utf-8").splitlines():
        result, name, _ = line.split("\t")
        if result in (PASSED, PASSED_ALONE, FAILED):
            yield _SUITE + without_tags(name), result != FAILED


def verdict(behaviour: Behaviour, passed: Mapping[str, bool]) -> str:
    """`shown`, `failed`, `not run` when its tests were not in the run, `open` when it has none."""
    if not behaviour.tests:
        return "open"
    outcomes = [passed.get(test) for test in behaviour.tests]
    return "failed" if False in outcomes else "not run" if None in outcomes else "shown"


def main(words: list[str]) -> int:
    """Print the table for the result files that are named; 1 when a behaviour failed."""
    passed = results(map(Path, words))
    rows = [(b, verdict(b, passed)) for b in listed()]
    counts = Counter(outcome for _, outcome in rows)
    print(", ".join(f"{count} {outcome}" for outcome, count in counts.most_common()))
    area = ""
    for behaviour, outcome in rows:
        if behaviour.area != area:
            area = behaviour.area
            print(f"\n## {area}\n\n| behaviour | result |\n|---|---|")
        print(f"| {behaviour.text} | {outcome} |")
    return 1 if counts["failed"] else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
