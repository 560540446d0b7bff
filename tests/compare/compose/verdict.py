"""Sorts the differences of one project into known and unexplained ones. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field

from tests.compare.compose.generator import Generated
from tests.compare.compose.known import explanation

# The facts that depend on whether a service runs and when it has started. They agree again after `down`.
_DEPENDS_ON_RUNS = re.compile(r"(starts|exits|running|hook|published|localhost)\b|.*(: null != | != null$)")
# Each run adds a line to a file in each volume.
_COUNTS_RUNS = re.compile(r"sees\.(data|seeded|declared)\.runs:")


@dataclass(frozen=True)
class Verdict:
    """How a project compares so far. A line is `STEP.SERVICE.FACT: KYBERN != COMPOSE`."""

    # By `SERVICE.FACT`, the first line about it.
    unexplained: dict[str, str] = field(default_factory=dict)
    # By line, the subject of the known difference that explains it.
    known: dict[str, str] = field(default_factory=dict)
    # By service, the subject of the known difference because of which it has run more often on one side.
    diverged: dict[str, str] = field(default_factory=dict)
    # The services that never come to rest on Kybern.
    restless: tuple[str, ...] = ()

    def after(self, lines: Sequence[str], project: Generated) -> Verdict:
        """The verdict with the lines of a further step."""
        unexplained, known, diverged = dict(self.unexplained), dict(self.known), dict(self.diverged)
        entries = {line: explanation(line, project) for line in lines}
        # These services diverge in this step.
        diverging = {
            name: entry.subject
            for line, entry in entries.items()
            if entry and entry.diverges
            for name in project.network_sharers(line.split(".")[1])
        }
        diverged |= diverging
        endless = (line.split(".")[1] for line, entry in entries.items() if entry and entry.endless)
        restless = set(self.restless).union(*map(project.network_sharers, endless))
        for line, entry in entries.items():
            step, service, fact = line.split(".", 2)
            is_anew = step == "return" and service not in restless and not _COUNTS_RUNS.match(fact)
            causes = diverging if is_anew else diverged
            if subject := entry.subject if entry else _cause(service, fact, causes):
                known[line] = subject
            else:
                unexplained.setdefault(f"{service}.{fact.partition(': ')[0]}", line)
        return Verdict(unexplained, known, diverged, tuple(sorted(restless)))


def _cause(service: str, fact: str, diverged: dict[str, str]) -> str:
    """The subject of the divergence from which a difference follows; empty if there is none."""
    if service in diverged and (_DEPENDS_ON_RUNS.match(fact) or _COUNTS_RUNS.match(fact)):
        return diverged[service]
    return ""
