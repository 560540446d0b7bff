"""Finds what a cluster must not do in the history of a fault test. Pure.

It assumes that no node was away for five minutes, so that only stateless pods may be evicted.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum

from tests.fault.cluster.history import BARE, JOB, WEB, History, Run

# How many seconds a container's last record may lie before the power cut that ended it, on a busy machine.
MAX_SILENCE = 20.0


class Kind(StrEnum):
    """The kinds of violations."""

    LOST_WRITE = "lost write"
    DOUBLE_RUN = "double run"
    REPEATED_JOB = "repeated job"
    WRONG_JOB_RESULT = "wrong job result"
    NEEDLESS_KILL = "needless kill"
    NOT_REPLACED = "not replaced"
    NOT_CONVERGED = "not converged"


@dataclass(frozen=True, slots=True)
class Violation:
    """One violation. If it is `transient`, a cluster that is still recovering shows it too."""

    kind: Kind
    detail: str
    transient: bool = False

    def __str__(self) -> str:
        return f"{self.kind}: {self.detail}"


def check(history: History) -> list[Violation]:
    """All violations in a history."""
    by_identity: dict[str, list[Run]] = defaultdict(list)
    for run in sorted(history.runs, key=lambda run: run.start):
        by_identity[run.identity].append(run)
    violations = [*_needless_kills(history), *_missing_pods(history), *_job_results(history)]
    for runs in by_identity.values():
        violations += [*_double_runs(runs), *_repeated_jobs(history, runs), *_lost_writes(history, runs)]
    return violations


def _double_runs(runs: list[Run]) -> Iterator[Violation]:
    for first, second in itertools.combinations(runs, 2):
        if second.start < first.last:
            yield Violation(Kind.DOUBLE_RUN, f"{first.identity} ran as {first} and as {second}")


def _repeated_jobs(history: History, runs: list[Run]) -> Iterator[Violation]:
    """Finished work runs again only if the node lost power before anybody saw the exit."""
    for first, second in itertools.pairwise(runs):
        if first.done and second.start >= first.last and not _lost_power(history, first):
            yield Violation(Kind.REPEATED_JOB, f"{first.identity} finished as {first} and ran again as {second}")


def _lost_writes(history: History, runs: list[Run]) -> Iterator[Violation]:
    identity = runs[0].identity
    acknowledged = [row for run in runs for row in run.acknowledged]
    if acknowledged and identity not in history.rows:
        yield Violation(Kind.NOT_CONVERGED, f"the volume of {identity} cannot be read", transient=True)
    elif lost := [row for row in acknowledged if row not in history.rows[identity]]:
        yield Violation(Kind.LOST_WRITE, f"{identity} lacks {len(lost)} of {len(acknowledged)} rows, first {lost[0]}")


def _needless_kills(history: History) -> Iterator[Violation]:
    for run in history.runs:
        if run.role == WEB or run.done or run.last >= history.observed or run.pod_uid in history.deleted:
            continue
        if run.terminated or not _lost_power(history, run):
            # A container that has only just fallen silent may be waiting for the CPU.
            recent = run.last > history.observed - MAX_SILENCE
            yield Violation(Kind.NEEDLESS_KILL, f"{run.identity} was stopped: {run}", transient=recent)


def _lost_power(history: History, run: Run) -> bool:
    return any(r.host == run.node and r.start - MAX_SILENCE <= run.last <= r.end for r in history.reboots)


def _missing_pods(history: History) -> Iterator[Violation]:
    running = [run for run in history.runs if run.last >= history.observed and run.role != JOB]
    for run in running:
        if run.pod_uid not in history.ready:
            yield Violation(Kind.NOT_CONVERGED, f"{run.identity} runs but is no ready pod: {run}", transient=True)
    for role, desired in history.replicas.items():
        count = sum(run.role == role for run in running)
        if count != desired:
            kind = Kind.NOT_REPLACED if count < desired else Kind.NOT_CONVERGED
            evicted = role == BARE and any(run.role == BARE and run.terminated for run in history.runs)
            yield Violation(kind, f"{count} of {desired} {role} pods run", transient=not evicted)


def _job_results(history: History) -> Iterator[Violation]:
    done = {run.identity for run in history.runs if run.done}
    for job, indexes in history.jobs.items():
        result = history.job_results.get(job)
        missing = [index for index in range(indexes) if f"{job}/{index}" not in done]
        if result is None:
            yield Violation(Kind.NOT_REPLACED, f"{job} has not ended; indexes to do: {missing}", transient=True)
        elif result != "Complete" or missing:
            yield Violation(Kind.WRONG_JOB_RESULT, f"{job} is {result}; indexes that never finished: {missing}")
