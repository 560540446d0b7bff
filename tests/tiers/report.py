"""The results of a run, and their text."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.tiers.events import Result
from tests.tiers.parts import Part


@dataclass
class PartReport:
    """What is known of a part so far. A result without a test's name is that of the part's process."""

    part: Part
    collected: int = 0
    # Seconds, with the processes that it has waited for. A lab's daemons are not among those.
    cpu_time: float = 0.0
    results: dict[str, Result] = field(default_factory=dict)
    kept_folders: list[Path] = field(default_factory=list)

    def add(self, result: Result) -> None:
        """Record a result. A failure in a test's teardown replaces the result of its body."""
        self.results[result.test] = result

    def having(self, outcome: str) -> list[Result]:
        return [result for result in self.results.values() if result.outcome == outcome]


def clock(seconds: float) -> str:
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def totals(reports: Sequence[PartReport]) -> str:
    counts = Counter(result.outcome for report in reports for result in report.results.values())
    text = f"{counts['passed']} passed, {counts['failed']} failed"
    return f"{text}, {counts['not run']} did not run" if counts["not run"] else text


def progress(running: Sequence[PartReport]) -> str:
    return ", ".join(
        f"{report.part.name} {len(report.results)}/{report.collected}" if report.collected else report.part.name
        for report in running
    )


def succeeded(reports: Sequence[PartReport], *, in_ci: bool) -> bool:
    if not any(report.having("passed") for report in reports):
        return False
    return not any(report.having("failed") or (in_ci and report.having("not run")) for report in reports)


def summary(reports: Sequence[PartReport], *, in_ci: bool) -> str:
    """What did not run and why, the command that repeats each failure, and the total."""
    lines = []
    not_run: dict[str, Counter[str]] = {}
    for report in reports:
        for result in report.having("not run"):
            not_run.setdefault(result.detail, Counter())[report.part.name] += 1
    for reason, parts in not_run.items():
        lines.append(f"Some tests did not run, because {reason}:")
        lines.append("    " + ", ".join(f"{count} in {name}" for name, count in parts.items()))
    if not_run and in_ci:
        lines.append("In CI, a test that does not run is a failure.")
    for report in reports:
        if failures := report.having("failed"):
            lines.append(f"Failed in {report.part.name}; these commands repeat the failures:")
            lines += [f"    {report.part.repeating(failure.test)}" for failure in failures]
            lines.append(f"  Output and daemons' logs are kept in {' and '.join(map(str, report.kept_folders))}")
    return "\n".join([*lines, totals(reports)])
