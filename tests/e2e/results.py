"""Reads ginkgo's log, and writes the table of results. Pure."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Mapping

from tests.e2e.selection import Exclusion

PASSED, FAILED, PASSED_ALONE = "passed", "failed", "passed alone"
# By the test itself, for what it finds missing: a cloud provider, a feature of a volume's driver.
SKIPPED = "skipped"
NOT_RUN, EXCLUDED = "not run", "excluded"

_PROGRESS = re.compile(r'\{"msg":("(?:PASSED|FAILED) (?:[^"\\]|\\.)*")')
_FINISHED = re.compile(r"^Ran \d+ of \d+ Specs", re.MULTILINE)
_BROKEN = re.compile(r"Ginkgo timed out|Received interrupt|Failure \[[\d.]+ seconds\]\s+\[BeforeSuite\]")


def outcomes(log: str, names: list[str]) -> dict[str, str]:
    """How each of these tests ended. The log tells it even of a run that broke off, which JUnit files do not."""
    reported: dict[str, str] = {}
    for message in _PROGRESS.findall(log):
        word, _, name = json.loads(message).partition(" ")
        if reported.get(name) != FAILED:
            reported[name] = word.lower()
    silent = SKIPPED if _FINISHED.search(log) and not _BROKEN.search(log) else NOT_RUN
    return {name: reported.get(name, silent) for name in names}


def succeeded(results: Mapping[str, str]) -> bool:
    """Whether tests ran, and each passed in the end. A conformance test may not skip itself."""
    bad = (
        result in (FAILED, NOT_RUN) or (result == SKIPPED and "[Conformance]" in name)
        for name, result in results.items()
    )
    return bool({PASSED, PASSED_ALONE} & set(results.values())) and not any(bad)


def summary(results: Mapping[str, str]) -> str:
    """Such as `300 passed, 6 excluded`."""
    return ", ".join(f"{count} {result}" for result, count in Counter(results.values()).most_common())


def table(results: Mapping[str, str], selected: Mapping[str, Exclusion | None]) -> str:
    """Tab-separated, a line per test."""
    lines = ["result\ttest\treason"]
    for name, exclusion in selected.items():
        lines.append(f"{results[name]}\t{name}\t{f'{exclusion.kind}: {exclusion.reason}' if exclusion else ''}")
    return "\n".join(lines) + "\n"
