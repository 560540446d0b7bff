"""Runs Jobs: creates their pods until enough have succeeded. Writes Pods and Jobs' status; deletes expired Jobs."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from datetime import datetime
from functools import partial
from itertools import islice
from typing import Any

import msgspec

from kybern.api import resources, selectors
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.kinds.batch import JOBS
from kybern.api.metadata import BASE_LENGTH, generate_name
from kybern.api.syntax.names import derived
from kybern.api.types import Condition, Pod
from kybern.api.types.workloads import Job
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.client.events import WARNING
from kybern.client.interface import Propagation
from kybern.client.kinds import Kind
from kybern.clock import is_from_the_future, rfc3339
from kybern.document import Document
from kybern.key import Key
from kybern.struct import replace
from master.controllers.util import batches, controller_ref, indices
from master.controllers.util.pod_control import COUNTING_CACHE_WAIT, PodControl, burst, pod_from_template
from master.controllers.util.pods import live
from master.controllers.workloads.jobs import indexes, plan
from master.controllers.workloads.jobs.plan import TRACKING, Attempt, Tally

_MANAGER = "kubernetes.io/job-controller"


def new_pod(job: Job, index: int, attempt: Attempt) -> Document:
    """Build a Job's pod. Any index goes into its annotations, labels, hostname and environment."""
    document = pod_from_template(job, job.spec.template)
    metadata, spec = document["metadata"], document["spec"]
    metadata["finalizers"] = [*(metadata.get("finalizers") or ()), TRACKING]
    if index < 0:
        return document
    metadata["generateName"] = derived(job.name, f"-{index}-", BASE_LENGTH)
    metadata["annotations"] = {**(metadata.get("annotations") or {}), indexes.INDEX: str(index)}
    metadata["labels"][indexes.INDEX] = str(index)
    if job.spec.backoff_limit_per_index is not None:
        metadata["annotations"][plan.FAILURES] = str(attempt.failures)
        if attempt.ignored:
            metadata["annotations"][plan.IGNORED_FAILURES] = str(attempt.ignored)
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
        self._pod_control = PodControl(self.client, self.events)
        # By Job and generateName: the names of pods that were asked for and are not in the cache.
        self._unseen: dict[Key, dict[str, list[str]]] = {}
        # By Job: its start time, which lies in the future, and when that was noticed.
        self._started_ahead: dict[Key, tuple[datetime, datetime]] = {}

    def _owner(self, pod: Pod) -> Iterable[Key]:
        key = _job_of(pod)
        if key.name or TRACKING in pod.metadata.finalizers:
            yield key
        if pod.controller is None:
            yield from (j.key for j in indices.in_namespace(self._jobs, pod.namespace) if _selects(j, pod))

    async def reconcile(self, key: Key) -> float | None:
        """Count finished pods, create or stop pods, then update the status."""
        job, now = self._jobs.get(key), self.clock.now()
        self._forget_names(key, job)
        await self._release_abandoned(key, job)
        if job is None:
            self._started_ahead.pop(key, None)
            return None
        if job.deleting:
            if not job.finished and job.spec.managed_by in (None, _MANAGER):
                await self._count_down(job)
            return None
        if job.spec.managed_by not in (None, _MANAGER):
            return await self._expire(job, now)
        selector = selectors.from_label_selector(job.spec.selector)
        if selector is None or selector.empty:
            return None
        owned, changed = await controller_ref.claim(self.client, JOBS, job, selector, self._pods)
        if changed:
            return None
        counts = await self.decide(key, len(owned), partial(plan.tally, job, owned))
        if job.finished:
            await self._release(owned)
            return await self._expire(job, now)
        outcome = plan.verdict(self._timed(job, now), counts, owned, now)
        await self._update_status(job, counts, owned, outcome, now)
        if not outcome[0] and not job.spec.suspend:
            return await self._run(job, counts, owned, now)
        await self._release(counts.release)
        alive = [p for p in owned if live(p)]
        # The pods of a Job that fails keep their finalizer: they count as failed.
        refused = await (self._pod_control.delete(job, alive) if outcome[0] == "Failed" else self._stop(job, alive))
        if refused:
            raise refused[0]
        return None

    def _timed(self, job: Job, now: datetime) -> Job:
        """The Job with the start from which its deadline counts. The API lets no wrong start time be corrected."""
        started = job.status.start_time
        noted = self._started_ahead.get(job.key)
        if noted is None or noted[0] != started:
            if started is None or not is_from_the_future(started, now):
                return job
            noted = self._started_ahead[job.key] = started, now
        return replace(job, status=replace(job.status, start_time=noted[1]))

    async def _count_down(self, job: Job) -> None:
        """Keep the numbers of pods true while a Job waits for their deletion."""
        owned = indices.controlled(self._pods, job.uid)
        alive = [p for p in owned if live(p)]
        counts = len(alive), sum(p.ready for p in alive), sum(p.deleting and not p.finished for p in owned)
        if counts != (job.status.active, job.status.ready, job.status.terminating):
            status = {"active": counts[0] or None, "ready": counts[1], "terminating": counts[2]}
            patch = {"metadata": {"uid": job.uid}, "status": status}
            await self.client.patch(JOBS, job.name, patch, job.namespace, subresource="status")

    async def _run(self, job: Job, counts: Tally, owned: Collection[Pod], now: datetime) -> float | None:
        held = plan.awaiting_successor(job, counts, owned)
        await self._release(p for p in counts.release if p.uid not in held)
        if surplus := await self.decide(job.key, len(owned), partial(plan.surplus, job, counts, owned)):
            refused = await self._stop(job, surplus)
        else:
            # Adopted pods, and those that were about to be stopped and are needed after all.
            refused = await self._track(filter(live, owned), tracked=True)
        latest = plan.latest_by_index(job, owned)
        resting = plan.waits_by_index(job, latest, now)
        missing = plan.to_create(job, counts, owned, resting)
        pause = plan.wait(job, owned, now) if missing else 0.0
        if pause <= 0:
            first = islice(missing, burst(job.spec.template)) if missing else ()
            documents = [new_pod(job, i, plan.next_attempt(job, latest.get(i))) for i in first]
            self._name(job, documents)
            refused += await self._pod_control.create(job, documents, owned)
        if refused:
            raise refused[0]
        waits = (pause, plan.seconds_left(self._timed(job, now), now) or 0.0, *resting.values())
        return min((w for w in waits if w > 0), default=None)

    def _name(self, job: Job, documents: Iterable[Document]) -> None:
        """Name new pods, first with the names of earlier ones that have not appeared.

        A creation whose answer was lost may still be stored later. Under the same name, its retry is no second pod.
        """
        unseen = self._unseen.setdefault(job.key, {})
        spare = {prefix: list(names) for prefix, names in unseen.items()}
        for document in documents:
            prefix = document["metadata"]["generateName"]
            if spare.get(prefix):
                document["metadata"]["name"] = spare[prefix].pop()
                continue
            while self._pods.get(Key(job.namespace, name := generate_name(prefix, self.context.rng))) is not None:
                continue
            unseen.setdefault(prefix, []).append(name)
            document["metadata"]["name"] = name

    def _forget_names(self, key: Key, job: Job | None) -> None:
        """Drop the names of pods that have appeared, and all names of a Job that creates no more."""
        unseen = self._unseen.pop(key, {})
        if job is None or job.finished:
            return
        for prefix, names in unseen.items():
            if left := [name for name in names if self._pods.get(Key(key.namespace, name)) is None]:
                self._unseen.setdefault(key, {})[prefix] = left

    async def _stop(self, job: Job, pods: Collection[Pod]) -> list[StatusError]:
        """Delete surplus pods. They are not counted, so their finalizer is removed."""
        await self._release(pods)
        return await self._pod_control.delete(job, pods)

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

        return await batches.gather_bounded(one(p) for p in pods if (TRACKING in p.metadata.finalizers) != tracked)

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
        left = ttl + (ended - now).total_seconds()
        if left > 0:
            return left
        # Only the version that was judged: its time to live may have been extended since.
        version = job.metadata.resource_version
        await self.client.delete(
            JOBS, job.name, job.namespace, resource_version=version, propagation=Propagation.FOREGROUND
        )
        return None

    async def _update_status(
        self, job: Job, counts: Tally, owned: Collection[Pod], outcome: tuple[str, str, str], now: datetime
    ) -> None:
        alive = [p for p in owned if not p.finished and not p.deleting]
        new_conditions = self._conditions(job, counts, outcome, quiet=not any(not p.finished for p in owned), now=now)
        started = job.status.start_time
        if job.spec.suspend and not outcome[0]:
            started = None
        elif started is None and not job.spec.suspend:
            started = now
        finished = any(c.type == "Complete" and c.true for c in new_conditions)
        status: Document = {
            "active": len(alive) if not outcome[0] else None,
            "ready": sum(p.ready for p in alive) if not outcome[0] else 0,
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
            "failedIndexes": indexes.write(counts.given_up) if job.spec.backoff_limit_per_index is not None else None,
            "conditions": [conditions.to_document(c) for c in new_conditions] or None,
        }
        if _same(job, status):
            return
        patch = {"metadata": {"uid": job.uid, "resourceVersion": job.metadata.resource_version}, "status": status}
        await self.client.patch(JOBS, job.name, patch, job.namespace, subresource="status")
        self._report(job, new_conditions)

    def _conditions(
        self, job: Job, counts: Tally, outcome: tuple[str, str, str], *, quiet: bool, now: datetime
    ) -> Sequence[Condition]:
        """Set the interim condition first, and the final one once all pods have stopped and been counted."""
        new_conditions: Sequence[Condition] = job.status.conditions
        kind, reason, message = outcome
        if kind:
            first = "SuccessCriteriaMet" if kind == "Complete" else "FailureTarget"
            new_conditions = _with(new_conditions, Condition(first, "True", reason, message), now)
            if quiet and not counts.uncounted.succeeded and not counts.uncounted.failed:
                new_conditions = _with(new_conditions, Condition(kind, "True", reason, message), now)
            return new_conditions
        suspended = conditions.find(new_conditions, "Suspended")
        if job.spec.suspend != (suspended is not None and suspended.true):
            fields = (
                ("True", "JobSuspended", "Job suspended")
                if job.spec.suspend
                else ("False", "JobResumed", "Job resumed")
            )
            new_conditions = _with(new_conditions, Condition("Suspended", *fields), now)
        return new_conditions

    def _report(self, job: Job, new_conditions: Iterable[Condition]) -> None:
        before = {(c.type, c.status) for c in job.status.conditions}
        for condition in new_conditions:
            if (condition.type, condition.status) in before:
                continue
            if condition.type == "Complete":
                self.events.record(job, "Completed", "Job completed")
            elif condition.type == "Failed":
                self.events.record(job, condition.reason, condition.message, type=WARNING)
            elif condition.type == "Suspended":
                self.events.record(job, "Suspended" if condition.true else "Resumed", condition.message)


def _with(present: Sequence[Condition], new: Condition, now: datetime) -> Sequence[Condition]:
    """Set a condition. Its probe time is that of its last change."""
    old = conditions.find(present, new.type)
    if old is not None and old.status == new.status:
        return present
    probed = Condition(new.type, new.status, new.reason, new.message, last_probe_time=now)
    return conditions.with_condition(present, probed, now)


def _same(job: Job, status: Document) -> bool:
    """Whether the stored status is up to date."""
    old = msgspec.to_builtins(job.status)
    old["conditions"] = [conditions.to_document(c) for c in job.status.conditions]
    for field in ("startTime", "completionTime"):
        moment = getattr(job.status, "start_time" if field == "startTime" else "completion_time")
        old[field] = rfc3339(moment) if moment is not None else None

    def plain(value: Any) -> Any:
        if isinstance(value, dict):
            return {k: v for k, v in ((k, plain(v)) for k, v in value.items()) if v}
        return list(value) if isinstance(value, tuple) else value

    return bool(plain(old) == plain(status))
