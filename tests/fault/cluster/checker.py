"""Finds what a cluster must not do in the history of a fault test. Pure.

It assumes that no node was away for five minutes, so that only stateless pods may be evicted.
"""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from tests.fault.cluster.history import BARE, JOB, WEB, History, Loss, Restore, Run, Twin
from tests.fault.cluster.plan import AGENT_PORT, ALL_MASTERS, CLONE, CUT, GRPC_PORT, KILL, PAUSE, REBOOT, Fault

# How many seconds a container's last record may lie before the power cut that ended it, on a busy machine.
MAX_SILENCE = 20.0
# For so many seconds after a fault, hosts may still be finding each other again.
AFTERMATH = 15.0
# For so many seconds, a watch may stay open without bringing a change that has been made.
MAX_DEAFNESS = 30.0
# A runtime that is killed within so many seconds of a container's exit may lose the exit code, and report 255.
EXIT_WINDOW = 1.0


class Kind(StrEnum):
    """The kinds of violations."""

    LOST_WRITE = "lost write"
    DOUBLE_RUN = "double run"
    REPEATED_JOB = "repeated job"
    WRONG_JOB_RESULT = "wrong job result"
    NEEDLESS_KILL = "needless kill"
    NOT_REPLACED = "not replaced"
    NOT_CONVERGED = "not converged"
    WRONG_STATUS = "wrong status"
    FALLEN_REVISION = "fallen revision"
    DEAF_WATCHER = "deaf watcher"
    TWO_MACHINES = "two machines"
    FALSE_LOSS = "false loss"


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
    violations += [*_wrong_statuses(history), *_misled_watchers(history), *_twins(history), *_false_losses(history)]
    for runs in by_identity.values():
        violations += [*_double_runs(history, runs), *_repeated_jobs(history, runs), *_lost_writes(history, runs)]
    return violations


def _double_runs(history: History, runs: list[Run]) -> Iterator[Violation]:
    for first, second in itertools.combinations(runs, 2):
        if second.start >= first.last:
            continue
        # No master can stop what it does not know of, but a host knows what it runs under one name.
        if first.host != second.host and (_ended_as_twin(history, first) or _ended_as_twin(history, second)):
            continue
        if (first.host != second.host or first.role == JOB) and (
            _forgotten(history, first) or _forgotten(history, second)
        ):
            continue
        yield Violation(Kind.DOUBLE_RUN, f"{first.identity} ran as {first} and as {second}")


def _repeated_jobs(history: History, runs: list[Run]) -> Iterator[Violation]:
    """Finished work runs again only if a power cut, the runtime's death, a twin or a restore took the news of it."""
    for first, second in itertools.pairwise(runs):
        if not first.done or second.start < first.last or _lost_power(history, first):
            continue
        if _lost_power(history, replace(first, last=_noticed(history, first))):
            continue
        if any(host == first.host and abs(time - first.last) <= EXIT_WINDOW for host, time in history.runtime_kills):
            continue
        twins = [twin for twin in history.twins if first.host in twin.hosts or second.host in twin.hosts]
        between = [(t.start, t.end) for t in twins] + [(r.start, _known_until(history, r)) for r in history.restores]
        if not any(first.start <= end and start <= second.start for start, end in between):
            yield Violation(Kind.REPEATED_JOB, f"{first.identity} finished as {first} and ran again as {second}")


def _noticed(history: History, run: Run) -> float:
    """When the runtime could first learn of its exit. While containerd is down, only the shim's memory has the code."""
    down = (o for o in history.outages if (o.host, o.fault.kind, o.fault.daemon) == (run.host, KILL, "containerd"))
    return next((outage.end for outage in down if outage.start <= run.last <= outage.end), run.last)


def _ended_as_twin(history: History, run: Run) -> bool:
    """Whether it ended because its host gave way. The host that stays has no excuse."""
    return any(
        run.host in set(twin.hosts) - twin.running and twin.start - MAX_SILENCE <= run.last <= twin.end
        for twin in history.twins
    )


def _forgotten(history: History, run: Run) -> bool:
    """Whether it ran during a restore that may have taken its pod away."""
    return any(
        run.pod_uid not in restore.kept and run.start <= _known_until(history, restore) and restore.start <= run.last
        for restore in history.restores
    )


def _known_until(history: History, restore: Restore) -> float:
    """Until when a node may act on what it heard before a restore."""
    ends = [outage.end for outage in history.outages if outage.start <= restore.end and restore.start <= outage.end]
    return max([restore.end, *ends]) + AFTERMATH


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
        if _forgotten(history, run) or _ended_as_twin(history, run):
            continue
        if run.terminated or not _lost_power(history, run):
            # A container that has only just fallen silent may be waiting for the CPU.
            recent = run.last > history.observed - MAX_SILENCE
            yield Violation(Kind.NEEDLESS_KILL, f"{run.identity} was stopped: {run}", transient=recent)


def _lost_power(history: History, run: Run) -> bool:
    return any(r.host == run.host and r.start - MAX_SILENCE <= run.last <= r.end for r in history.reboots)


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


def _wrong_statuses(history: History) -> Iterator[Violation]:
    for actual in history.containers - history.reported:
        detail = (
            f"{actual.node} runs container {actual.id[:12]} of pod {actual.pod_uid[:8]}, which the API does not say"
        )
        yield Violation(Kind.WRONG_STATUS, detail, transient=True)
    for reported in history.reported - history.containers:
        state = f"container {reported.id[:12]}, which does not run" if reported.id else "not ended, and does not run"
        yield Violation(Kind.WRONG_STATUS, f"pod {reported.pod_uid[:8]} on {reported.node} has {state}", transient=True)


def _misled_watchers(history: History) -> Iterator[Violation]:
    if history.marks is None:
        yield Violation(Kind.NOT_CONVERGED, "the API takes no writes or gives no lists", transient=True)
    for watcher in history.watchers:
        for fall in watcher.falls:
            yield Violation(Kind.FALLEN_REVISION, f"{watcher.name} got {fall}")
        if history.marks is not None and (wrong := sorted(dict(watcher.marks.items() ^ history.marks.items()))):
            detail = f"{watcher.name} is wrong about {len(wrong)} objects, such as {wrong[0]}"
            yield Violation(Kind.DEAF_WATCHER, detail, transient=True)
        for silence in watcher.silences:
            # A master that cannot speak cannot end a watch. TCP may need as long again to resume.
            mute = [
                o for o in history.outages if o.fault.host == silence.master and o.fault.kind in (CUT, PAUSE, REBOOT)
            ]
            if any(outage.start <= silence.end and silence.start <= outage.end for outage in mute):
                continue
            if any(silence.start < began and ended < silence.end - MAX_DEAFNESS for began, ended in history.marked):
                span = f"from {silence.start:.1f} to {silence.end:.1f}"
                yield Violation(Kind.DEAF_WATCHER, f"{silence.master} left {watcher.name} without changes {span}")


def _twins(history: History) -> Iterator[Violation]:
    for twin in history.twins:
        what = f"{' and '.join(twin.hosts)} were {twin.node} from {twin.start:.1f} to {twin.end:.1f}"
        if not twin.took_over:
            yield Violation(Kind.TWO_MACHINES, f"{what}; the second ran no pods while the first was cut off")
        if len(twin.running) != 1:
            yield Violation(Kind.TWO_MACHINES, f"{what}; {len(twin.running)} of them ran pods in the end")
        elif twin.running != {_rightful(history, twin)}:
            yield Violation(Kind.TWO_MACHINES, f"{what}; {_rightful(history, twin)} had to give way")
        elif not twin.told:
            yield Violation(Kind.TWO_MACHINES, f"{what}; nothing told the operator")


def _rightful(history: History, twin: Twin) -> str:
    """A replacement keeps the node. A clone gets it only if the original is lost."""
    first, second = twin.hosts
    lost = any(loss.node == twin.node and twin.start <= loss.time <= twin.end for loss in history.losses)
    return first if twin.clone and not (lost and second in twin.running) else second


def _false_losses(history: History) -> Iterator[Violation]:
    for loss in history.losses:
        if not loss.starved and not explained(history, loss):
            yield Violation(Kind.FALSE_LOSS, f"{loss.node} was declared lost at {loss.time:.1f}, but reached a master")


def explained(history: History, loss: Loss) -> bool:
    """Whether faults kept the node from every master that worked. Faults of the masters alone explain no loss."""
    # A condition's time has whole seconds.
    outages = [outage for outage in history.outages if outage.start - 1 <= loss.time <= outage.end + AFTERMATH]
    severed: set[str] = set()
    for fault in (outage.fault for outage in outages):
        if fault.flow is None:
            if fault.host == loss.node and fault.kind != CLONE and (fault.kind != KILL or fault.daemon == "node"):
                return True
        elif fault.flow.port != AGENT_PORT and loss.node in (fault.host, *fault.flow.peers):
            severed |= set(fault.flow.peers) if fault.host == loss.node else {fault.host}
    troubled = {master for outage in outages for master in _troubled(outage.fault, history.masters)}
    return bool(severed) and severed | troubled >= set(history.masters)


def _troubled(fault: Fault, masters: Sequence[str]) -> set[str]:
    """The masters that a fault may stop, or keep from the store."""
    if fault.host == ALL_MASTERS:
        return set(masters)
    if fault.flow is None:
        return {fault.host} & set(masters)
    ends = {fault.host, *fault.flow.peers}
    return ends if ends <= set(masters) and GRPC_PORT not in (fault.flow.port, fault.flow.source_port) else set()
