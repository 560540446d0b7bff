"""The conformance tests that are newer than the suite that we can run, and whether our own tests of them passed.

`list.txt` has an upstream test a line, with ours; pytest's `--junitxml` files have the results.

    python -m tests.behaviours.table .kybern/results/*/*/junit.xml
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

LIST = Path(__file__).parent / "list.txt"


@dataclass(frozen=True)
class Behaviour:
    """What a cluster does, and the tests that show it, as `folder/file:name`."""

    area: str
    text: str
    tests: tuple[str, ...]


def behaviours(text: str) -> Iterator[Behaviour]:
    """The behaviours of a list."""
    area = ""
    for line in text.splitlines():
        if line.startswith("## "):
            area = line[3:]
        elif line and not line.startswith("#"):
            words, _, tests = line.partition(" |")
            yield Behaviour(area, words, tuple(tests.split()))


def results(files: Iterable[Path]) -> Mapping[str, bool]:
    """Whether each test of a run passed, by its name with and without its parameters."""
    passed_by_test: dict[str, bool] = {}
    for file in files:
        for case in ElementTree.parse(file).iter("testcase"):
            folder, _, module = case.get("classname", "").removeprefix("tests.").replace(".", "/").rpartition("/")
            name = f"{folder}/{module.removeprefix('test_')}:{case.get('name', '').removeprefix('test_')}"
            passed = not {child.tag for child in case} & {"failure", "error", "skipped"}
            for key in {name, name.partition("[")[0]}:
                passed_by_test[key] = passed and passed_by_test.get(key, True)
    return passed_by_test


def verdict(behaviour: Behaviour, passed: Mapping[str, bool]) -> str:
    """`shown`, `failed`, `not run` when its tests were not in the run, `open` when it has none."""
    if not behaviour.tests:
        return "open"
    outcomes = [passed.get(test) for test in behaviour.tests]
    return "failed" if False in outcomes else "not run" if None in outcomes else "shown"


def main(words: list[str]) -> int:
    """Print the table for the result files that are named; 1 when a behaviour failed."""
    passed = results(map(Path, words))
    rows = [(b, verdict(b, passed)) for b in behaviours(LIST.read_text(encoding="utf-8"))]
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
