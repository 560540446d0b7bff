"""Compares `list.txt` with Kubernetes' list of conformance tests, its file test/conformance/testdata/conformance.yaml.

python -m tests.behaviours.upstream conformance.yaml
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

import yaml

from tests.behaviours.table import listed, without_tags


def differences(upstream: Iterable[str], ours: Iterable[str]) -> list[str]:
    """A line for each test that only one side has. Tests of two areas may have the same name, so names are counted."""
    wanted, found = Counter(map(without_tags, upstream)), Counter(ours)
    return [*(f"missing: {name}" for name in wanted - found), *(f"not upstream: {name}" for name in found - wanted)]


def main(file: str) -> int:
    """Print the differences; 1 if there are any."""
    names = [test["codename"] for test in yaml.safe_load(Path(file).read_bytes())]
    lines = differences(names, (behaviour.text for behaviour in listed()))
    print("\n".join(lines) or f"all {len(names)} tests have a line")
    return 1 if lines else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]) if len(sys.argv) == 2 else __doc__)
