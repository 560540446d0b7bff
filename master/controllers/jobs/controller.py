"""Runs Jobs: creates their pods until enough have succeeded. Writes Pods and Jobs' status; deletes expired Jobs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any

import msgspec

from kybern.api import resources, selectors
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.batch import JOBS
from kybern.api.metadata import BASE_LENGTH
from kybern.api.names import derived
from kybern.api.types import Condition, Pod
from kybern.api.types.workloads import Job
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.interface import Propagation
from kybern.client.kinds import Kind
from kybern.clock import rfc3339
from kybern.key import Key
from master.controllers import batches, conditions, indices, ownership
from master.controllers.hands import COUNTING_CACHE_WAIT, Hands, pod_of
from master.controllers.jobs import deciding, indexes
from master.controllers.jobs.deciding import TRACKING, Attempt, Tally
from master.controllers.pods import live

Document = dict[str, Any]

_MANAGER = "kubernetes.io/job-controller"


def new_pod(job: Job, index: int, attempt: Attempt) -> Document:
    """Build a Job's pod. Any index goes into its annotations, labels, hostname and environment."""
    document = pod_of(job, job.spec.template)
    metadata, spec = document["metadata"], document["spec"]
    metadata["finalizers"] = [*(metadata.get("finalizers") or ()), TRACKING]
    if index < 0:
        return document
    metadata["generateName"] = derived(job.name, f"-{index}-", BASE_LENGTH)
    metadata["annotations"] = {**(metadata.get("annotations") or {}), indexes.INDEX: str(index)}
    metadata["labels"][indexes.INDEX] = str(index)
    if job.spec.backoff_limit_per_index is not None:
        metadata["annotations"][deciding.FAILURES] = str(attempt.failures)
        if attempt.ignored:
            metadata["annotations"][deciding.IGNORED_FAILURES] = str(attempt.ignored)
    spec["hostname"] = f"{job.name}-{index}"
    source = {"fieldRef": {"fieldPath": f"metadata.labels['{indexes.INDEX}']"}}
    variable = {"name": "JOB_COMPLETION_INDEX", "valueFrom": source}
    for field in ("initContainers", "containers"):
        if spec.get(field):
            spec[field] = [_with_variable(container, variable) for container in spec[field]]
    return document


def _with_variable(container: Document, variable: Document) -> Document:
    present = container.get("env") or ()
    if any(v.get("name") == variable["name"] for v in present):
        return container
    return {**container, "env": [*present, variable]}


def _job_of(pod: Pod) -> Key:
    """The key of a pod's Job; the name is empty when it has none."""
    above = pod.controller
    return Key(pod.namespace, above.name if above is not None and above.kind == JOBS.kind else "")


def _selects(job: Job, pod: Pod) -> bool:
    selector = selectors.from_label_selector(job.spec.selector)
    return selector is not None and selector.matches(pod.metadata.labels)


class JobController(Controller):
    """Reconciles one Job per key."""

    name = "job-controller"
    cache_wait = COUNTING_CACHE_WAIT

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._jobs = self.watch(Kind(JOBS, Job))
        indices.by_namespace(self._jobs)
        self._pods = self.watch(kinds.PODS, self._owner)
        indices.by_controller(self._pods)
        self._pods.index(TRACKING, lambda p: (str(_job_of(p)),) if TRACKING in p.metadata.finalizers else ())
        self._hands = Hands(self.client, self.events)

    def _owner(self, pod: Pod) -> Iterable[Key]:
        key = _job_of(pod)
        if key.name or TRACKING in pod.metadata.finalizers:
            yield key
        if pod.controller is None:
            yield from (j.key for j in indices.in_namespace(self._jobs, pod.namespace) if _selects(j, pod))

    async def reconcile(self, key: Key) -> float | None:
        """Count finished pods, create or stop pods, then update the status."""
        job, now = self._jobs.get(key), self.clock.now()
        await self._release_abandoned(key, job)
        if job is None or job.deleting:
            return None
        if job.spec.managed_by not in (None, _MANAGER):
            return await self._expire(job, now)
        selector = selectors.from_label_selector(job.spec.selector)
        if selector is None or selector.empty:
            return None
        owned, changed = await ownership.claim(self.client, JOBS, job, selector, self._pods)
        if changed:
            return None
        counts = deciding.tally(job, owned)
        if job.finished:
            await self._release(owned)
            return await self._expire(job, now)
        outcome = deciding.verdict(job, counts, owned, now)
        await self._say(job, counts, owned, outcome, now)
        if not outcome[0] and not job.spec.suspend:
            return await self._run(job, counts, owned, now)
        await self._release(counts.release)
        alive = [p for p in owned if live(p)]
        # The pods of a Job that fails keep their finalizer: they count as failed.
        refused = await (self._hands.delete(job, alive) if outcome[0] == "Failed" else self._stop(job, alive))
        if refused:
            raise refused[0]
        return None

    async def _run(self, job: Job, counts: Tally, owned: Collection[Pod], now: datetime) -> float | None:
        held = deciding.awaiting_successor(job, counts, owned)
        await self._release(p for p in counts.release if p.uid not in held)
        if surplus := deciding.surplus(job, counts, owned):
            refused = await self._stop(job, surplus)
        else:
            # Adopted pods, and those that were about to be stopped and are needed after all.
            refused = await self._track(filter(live, owned), tracked=True)
        latest = deciding.latest_by_index(job, owned)
        resting = deciding.waits_by_index(job, latest, now)
        wanted = deciding.to_create(job, counts, owned, resting)
        pause = deciding.wait(job, owned, now) if wanted else 0.0
        if pause <= 0:
            documents = [new_pod(job, i, deciding.next_attempt(job, latest.get(i))) for i in wanted]
            refused += await self._hands.create(job, documents)
        if refused:
            raise refused[0]
        waits = (pause, deciding.seconds_left(job, now) or 0.0, *resting.values())
        return min((w for w in waits if w > 0), default=None)

    async def _stop(self, job: Job, pods: Collection[Pod]) -> list[StatusError]:
        """Delete surplus pods. They are not counted, so their finalizer is removed."""
        await self._release(pods)
        return await self._hands.delete(job, pods)

    async def _release(self, ended: Iterable[Pod]) -> None:
        """Remove the tracking finalizer, so that the pods can be deleted."""
        if refused := await self._track(ended, tracked=False):
            raise refused[0]

    async def _track(self, pods: Iterable[Pod], *, tracked: bool) -> list[StatusError]:
        """Add or remove the tracking finalizer."""

        async def one(pod: Pod) -> None:
            kept = [f for f in pod.metadata.finalizers if f != TRACKING] + ([TRACKING] if tracked else [])
            meta = {"uid": pod.uid, "resourceVersion": pod.metadata.resource_version, "finalizers": kept or None}
            try:
                await self.client.patch(resources.PODS, pod.name, {"metadata": meta}, pod.namespace)
            except StatusError as error:
                if error.reason != Reason.NOT_FOUND:
                    raise

        return await batches.together(one(p) for p in pods if (TRACKING in p.metadata.finalizers) != tracked)

    async def _release_abandoned(self, key: Key, job: Job | None) -> None:
        """Release pods that were orphaned, or whose Job was deleted or replaced."""
        uid = job.uid if job is not None and not job.deleting else None
        tracked = self._pods.indexed(TRACKING, str(key))
        await self._release([p for p in tracked if p.controller is None or p.controller.uid != uid])

    async def _expire(self, job: Job, now: datetime) -> float | None:
        """Delete a finished Job when its time to live is over."""
        ttl = job.spec.ttl_seconds_after_finished
        ended = next((c.last_transition_time for c in job.status.conditions if c.type == job.finished), None)
        if ttl is None or ended is None:
            return None
        left = (ended + timedelta(seconds=ttl) - now).total_seconds()
        if left > 0:
            return left
        # Only the version that was judged: its time to live may have been extended since.
        version = job.metadata.resource_version
        await self.client.delete(
            JOBS, job.name, job.namespace, resource_version=version, propagation=Propagation.BACKGROUND
        )
        return None

    async def _say(
        self, job: Job, counts: Tally, owned: Collection[Pod], outcome: tuple[str, str, str], now: datetime
    ) -> None:
        alive = [p for p in owned if not p.finished and not p.deleting]
        told = self._conditions(job, counts, outcome, quiet=not any(not p.finished for p in owned), now=now)
        started = job.status.start_time
        if job.spec.suspend and not outcome[0]:
            started = None
        elif started is None:
            started = now
        finished = any(c.type == "Complete" and c.true for c in told)
        status: Document = {
            "active": len(alive) if not outcome[0] else None,
            "ready": sum(p.ready for p in alive),
            "terminating": sum(p.deleting and not p.finished for p in owned),
            "succeeded": counts.succeeded or None,
            "failed": counts.failed or None,
            "uncountedTerminatedPods": {
                "succeeded": list(counts.uncounted.succeeded) or None,
                "failed": list(counts.uncounted.failed) or None,
            },
            "startTime": rfc3339(started) if started is not None else None,
            "completionTime": rfc3339(now) if finished else None,
            "completedIndexes": indexes.write(counts.done) or None,
            "failedIndexes": indexes.write(counts.given_up) or None,
            "conditions": [conditions.document(c) for c in told] or None,
        }
        if _same(job, status):
            return
        patch = {"metadata": {"uid": job.uid, "resourceVersion": job.metadata.resource_version}, "status": status}
        await self.client.patch(JOBS, job.name, patch, job.namespace, subresource="status")
        self._report(job, told)

    def _conditions(
        self, job: Job, counts: Tally, outcome: tuple[str, str, str], *, quiet: bool, now: datetime
    ) -> Sequence[Condition]:
        """Set the interim condition first, and the final one once all pods have stopped and been counted."""
        told: Sequence[Condition] = job.status.conditions
        kind, reason, message = outcome
        if kind:
            first = "SuccessCriteriaMet" if kind == "Complete" else "FailureTarget"
            told = conditions.with_condition(told, Condition(first, "True", reason, message), now)
            if quiet and not counts.uncounted.succeeded and not counts.uncounted.failed:
                told = conditions.with_condition(told, Condition(kind, "True", reason, message), now)
            return told
        suspended = conditions.find(told, "Suspended")
        if job.spec.suspend != (suspended is not None and suspended.true):
            words = (
                ("True", "JobSuspended", "Job suspended")
                if job.spec.suspend
                else ("False", "JobResumed", "Job resumed")
            )
            told = conditions.with_condition(told, Condition("Suspended", *words), now)
        return told

    def _report(self, job: Job, told: Iterable[Condition]) -> None:
        before = {(c.type, c.status) for c in job.status.conditions}
        for condition in told:
            if (condition.type, condition.status) in before:
                continue
            if condition.type == "Complete":
                self.events.record(job, "Completed", "Job completed")
            elif condition.type == "Failed":
                self.events.record(job, condition.reason, condition.message, type=WARNING)
            elif condition.type == "Suspended":
                self.events.record(job, "Suspended" if condition.true else "Resumed", condition.message)


def _same(job: Job, status: Document) -> bool:
    """Whether the stored status is up to date."""
    old = msgspec.to_builtins(job.status)
    old["conditions"] = [conditions.document(c) for c in job.status.conditions]
    for field in ("startTime", "completionTime"):
        moment = getattr(job.status, "start_time" if field == "startTime" else "completion_time")
        old[field] = rfc3339(moment) if moment is not None else None

    def plain(value: Any) -> Any:
        if isinstance(value, dict):
            return {k: v for k, v in ((k, plain(v)) for k, v in value.items()) if v}
        return list(value) if isinstance(value, tuple) else value

    return bool(plain(old) == plain(status))
