"""What is next for a Job: pure functions of the Job, its pods and the time.

Every pod of a Job has a finalizer, so that none disappears uncounted. A finished pod is first listed in the status
(`uncountedTerminatedPods`), then loses its finalizer, then is counted, so counting survives a crash at any step.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice
from typing import NamedTuple

from kybern import backoff
from kybern.api import wellknown
from kybern.api.syntax.counts import parse_count
from kybern.api.types import Pod
from kybern.api.types.workloads import Job, Uncounted
from kybern.clock import is_from_the_future
from master.controllers.util import pods
from master.controllers.util.pod_control import BURST
from master.controllers.workloads.jobs import indexes, policies

TRACKING = wellknown.FINALIZER_JOB_TRACKING
# Annotations of a pod: how many earlier pods of its index failed, and how many more the failure policy ignored.
FAILURES = "batch.kubernetes.io/job-index-failure-count"
IGNORED_FAILURES = "batch.kubernetes.io/job-index-ignored-failure-count"
# How long a Job waits after a failure, doubled with each further one.
_INITIAL_BACKOFF = 10.0
_MAX_BACKOFF = 600.0


@dataclass
class Tally:
    """Finished pods: the counts to store, and the totals including uncounted pods."""

    succeeded: int
    failed: int
    uncounted: Uncounted
    done: frozenset[int] = frozenset()
    given_up: frozenset[int] = frozenset()
    # Pods whose finalizer can go as soon as this tally is stored.
    release: list[Pod] = field(default_factory=list)
    verdict: tuple[str, str] = ("", "")

    @property
    def all_succeeded(self) -> int:
        """Succeeded pods, counted or not."""
        return self.succeeded + len(self.uncounted.succeeded)

    @property
    def all_failed(self) -> int:
        """Failed pods, likewise."""
        return self.failed + len(self.uncounted.failed)


def failed(job: Job, pod: Pod) -> bool:
    """Whether a pod counts as failed: one that is being deleted does, unless its Job waits to replace it."""
    if pod.status.phase == "Failed":
        return True
    replaced_at_once = job.spec.pod_replacement_policy != "Failed"
    return pod.deleting and pod.status.phase != "Succeeded" and (replaced_at_once or _failing(job))


def _failing(job: Job) -> bool:
    return any(c.type == "FailureTarget" and c.true for c in job.status.conditions)


def tally(job: Job, owned: Collection[Pod]) -> Tally:
    """Add the pods that have finished since the last tally."""
    stored, recorded = job.status, job.status.uncounted_terminated_pods
    tracked = {p.uid: p for p in owned if TRACKING in p.metadata.finalizers}
    kept = Uncounted(
        tuple(u for u in recorded.succeeded if u in tracked), tuple(u for u in recorded.failed if u in tracked)
    )
    total, indexed = job.spec.completions or 0, job.spec.completion_mode == "Indexed"
    result = Tally(
        stored.succeeded + len(recorded.succeeded) - len(kept.succeeded),
        stored.failed + len(recorded.failed) - len(kept.failed),
        kept,
        indexes.parse(stored.completed_indexes, total),
        indexes.parse(stored.failed_indexes, total),
        [tracked[u] for u in (*kept.succeeded, *kept.failed)],
    )
    good, bad = list(kept.succeeded), list(kept.failed)
    listed, completed = {*good, *bad}, set()
    for uid, pod in tracked.items():
        if uid in listed:
            continue
        if not pod.finished and not failed(job, pod):
            continue
        if indexed and not 0 <= indexes.of(pod) < total:
            result.release.append(pod)
        elif failed(job, pod):
            _take_failure(job, pod, result, bad)
        elif indexed:
            # The index is the record, so two pods of one index count once.
            completed.add(indexes.of(pod))
            result.release.append(pod)
        else:
            good.append(uid)
    result.uncounted = Uncounted(tuple(good), tuple(bad))
    result.done |= completed
    result.given_up -= result.done
    if indexed:
        result.succeeded = len(result.done)
    return result


def _take_failure(job: Job, pod: Pod, result: Tally, bad: list[str]) -> None:
    action, why = policies.on_failure(job, pod)
    if action == "Ignore":
        result.release.append(pod)
        return
    bad.append(pod.uid)
    limit = job.spec.backoff_limit_per_index
    if not pod.finished and _failing(job):
        return  # It is stopped because its Job fails, which says nothing about its index.
    if action == "FailJob":
        result.verdict = ("PodFailurePolicy", why)
    if action == "FailIndex" or (limit is not None and attempt_of(pod).failures >= limit):
        result.given_up |= {indexes.of(pod)}


# Interim conditions, set while pods are still terminating.
_ANNOUNCED = {"FailureTarget": "Failed", "SuccessCriteriaMet": "Complete"}


class Attempt(NamedTuple):
    """How many pods of an index failed before this one: those that count, and those that the policy ignores."""

    failures: int = 0
    ignored: int = 0


def attempt_of(pod: Pod) -> Attempt:
    """Which attempt at its index a pod is."""
    texts = (pod.metadata.annotations.get(key, "") for key in (FAILURES, IGNORED_FAILURES))
    return Attempt(*map(parse_count, texts))


def latest_by_index(job: Job, owned: Iterable[Pod]) -> Mapping[int, Pod]:
    """The last attempt at each index; empty unless failures are limited per index."""
    if job.spec.backoff_limit_per_index is None:
        return {}
    return {indexes.of(p): p for p in sorted(owned, key=lambda p: (attempt_of(p), _failed_by_itself(job, p)))}


def _failed_by_itself(job: Job, pod: Pod) -> bool:
    """Pods that the controller stops lose their finalizer first, and do not count as failures."""
    return failed(job, pod) and (not pod.deleting or TRACKING in pod.metadata.finalizers)


def next_attempt(job: Job, latest: Pod | None) -> Attempt:
    """The attempt that follows an index's latest pod."""
    if latest is None:
        return Attempt()
    before = attempt_of(latest)
    if not _failed_by_itself(job, latest):
        return before
    if policies.on_failure(job, latest)[0] == "Ignore":
        return Attempt(before.failures, before.ignored + 1)
    return Attempt(before.failures + 1, before.ignored)


def awaiting_successor(job: Job, counts: Tally, owned: Collection[Pod]) -> frozenset[str]:
    """Uids of pods that keep their finalizer until they are replaced: nothing else holds their index's failures."""
    closed, total = counts.done | counts.given_up, job.spec.completions or 0
    return frozenset(p.uid for i, p in latest_by_index(job, owned).items() if 0 <= i < total and i not in closed)


def verdict(job: Job, counts: Tally, owned: Collection[Pod], now: datetime) -> tuple[str, str, str]:
    """`Complete` or `Failed` with reason and message; empty strings while the Job is running."""
    spec = job.spec
    for target, kind in _ANNOUNCED.items():
        condition = next((c for c in job.status.conditions if c.type == target and c.true), None)
        if condition is not None:
            # Keep the announced verdict: the pod that caused it may be gone.
            return kind, condition.reason, condition.message
    if counts.verdict[0]:
        return "Failed", *counts.verdict
    if counts.all_failed > spec.backoff_limit or _restarts(owned) >= max(spec.backoff_limit, 1):
        return "Failed", "BackoffLimitExceeded", "Job has reached the specified backoff limit"
    if _overdue(job, now):
        return "Failed", "DeadlineExceeded", "Job was active longer than specified deadline"
    if spec.max_failed_indexes is not None and len(counts.given_up) > spec.max_failed_indexes:
        return "Failed", "MaxFailedIndexesExceeded", "Job has exceeded the specified maximal number of failed indexes"
    if spec.completion_mode == "Indexed":
        enough = len(counts.done | counts.given_up) >= (spec.completions or 0)
        if enough and counts.given_up:
            return "Failed", "FailedIndexes", "Job has failed indexes"
        if (rule := policies.success_rule(job, counts.done)) is not None:
            return "Complete", "SuccessPolicy", f"Matched rules at index {rule}"
    elif spec.completions is None:
        alive = not spec.suspend and any(map(pods.live, owned))
        enough = counts.all_succeeded > 0 and not alive
    else:
        enough = counts.all_succeeded >= spec.completions
    return ("Complete", "CompletionsReached", "Reached expected number of succeeded pods") if enough else ("", "", "")


def _restarts(owned: Collection[Pod]) -> int:
    """Restarts in place, those of init containers included."""
    running = (p.status for p in owned if not p.finished and p.spec.restart_policy == "OnFailure")
    return sum(c.restart_count for s in running for c in (*s.init_container_statuses, *s.container_statuses))


def _overdue(job: Job, now: datetime) -> bool:
    left = seconds_left(job, now)
    return left is not None and left <= 0


def seconds_left(job: Job, now: datetime) -> float | None:
    """Seconds until the deadline; None without one."""
    began, deadline = job.status.start_time, job.spec.active_deadline_seconds
    if began is None or deadline is None or job.spec.suspend:
        return None
    return deadline + (began - now).total_seconds()


def to_create(job: Job, counts: Tally, owned: Collection[Pod], resting: Collection[int]) -> Sequence[int]:
    """The indexes of the pods to create; -1 for each one of a Job without indexes. `resting` ones must wait."""
    spec = job.spec
    occupied = [p for p in owned if not p.finished and (not p.deleting or spec.pod_replacement_policy == "Failed")]
    room = min(max(0, spec.parallelism - len(occupied)), BURST)
    if spec.completion_mode == "Indexed":
        busy = {indexes.of(p) for p in occupied} | counts.done | counts.given_up | set(resting)
        free = (i for i in range(spec.completions or 0) if i not in busy)
        return list(islice(free, room))
    if spec.completions is None:
        # Work queue: once a pod succeeds, the queue is empty and no more are needed.
        return [] if counts.all_succeeded else [-1] * room
    return [-1] * min(room, max(0, spec.completions - counts.all_succeeded - len(occupied)))


def _keeping_rank(pod: Pod) -> tuple[object, ...]:
    """Sorts the pods that are furthest along first. Of equal ones, Kubernetes stops the lowest indexes."""
    return (
        *(-step for step in pods.progress(pod)),
        str(pods.ready_since(pod)),
        pods.restarts(pod),
        str(pod.metadata.creation_timestamp),
        -indexes.of(pod),
        pod.name,
    )


def surplus(job: Job, counts: Tally, owned: Collection[Pod]) -> Sequence[Pod]:
    """Live pods that are not needed: their index is taken, finished or out of range, or there are too many."""
    spec = job.spec
    alive = sorted(filter(pods.live, owned), key=_keeping_rank)
    if spec.completions is None and counts.all_succeeded:
        # The work queue is empty, and what the others have taken from it would be lost.
        return ()
    max_active = spec.parallelism
    if spec.completions is not None:
        max_active = min(max_active, max(0, spec.completions - counts.all_succeeded))
    if spec.completion_mode != "Indexed":
        return alive[max_active:]
    kept: dict[int, Pod] = {}
    closed = counts.done | counts.given_up
    for pod in alive:
        if len(kept) < max_active and 0 <= (index := indexes.of(pod)) < (spec.completions or 0) and index not in closed:
            kept.setdefault(index, pod)
    return [p for p in alive if kept.get(indexes.of(p)) is not p]


def wait(job: Job, owned: Collection[Pod], now: datetime) -> float:
    """Seconds until the next pod may be created; consecutive failures increase the backoff."""
    if job.spec.backoff_limit_per_index is not None:
        return 0.0
    # The replacement of an evicted pod need not wait, unless it goes to the same node and would be evicted too.
    pinned = pods.pinned(job.spec.template)
    over = (p for p in owned if (p.finished and not p.deleting) or (pinned and pods.disrupted(p)))
    ends = sorted((_ended(p) or now, p.status.phase == "Succeeded") for p in over)
    row = next((count for count, (_, good) in enumerate(reversed(ends)) if good), len(ends))
    return _back_off(row, ends[-1][0], now) if row else 0.0


def waits_by_index(job: Job, latest: Mapping[int, Pod], now: datetime) -> Mapping[int, float]:
    """Seconds until each index that is backing off may be tried again."""
    waits = {
        index: _back_off(sum(next_attempt(job, pod)), _ended(pod) or now, now)
        for index, pod in latest.items()
        if _failed_by_itself(job, pod)
    }
    return {index: seconds for index, seconds in waits.items() if seconds > 0}


def _back_off(failures: int, since: datetime, now: datetime) -> float:
    pause = backoff.delay(failures - 1, _INITIAL_BACKOFF, _MAX_BACKOFF)
    if is_from_the_future(since, now):
        return 0.0
    return pause - (now - since).total_seconds()


def _ended(pod: Pod) -> datetime | None:
    ends = [c.state.terminated.finished_at for c in pod.status.container_statuses if c.state.terminated is not None]
    # One that never ran counts from its creation.
    return max((e for e in ends if e is not None), default=pod.metadata.creation_timestamp)
