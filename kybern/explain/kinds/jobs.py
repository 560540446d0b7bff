"""Why a Job or a CronJob does not do its work."""

from __future__ import annotations

from kybern.api.helpers.schedules import check, due
from kybern.api.kinds.batch import JOBS
from kybern.explain.cluster_state import AnyObject, ClusterState
from kybern.explain.formatting import ago, count, kubectl, ref, sentence
from kybern.explain.kinds.admission import refused
from kybern.explain.kinds.pods import explain_pods
from kybern.explain.kinds.workloads import pods_of
from kybern.explain.model import Diagnosis, Finding, Next, State, broken, fine, waiting
from kybern.explain.owners import home

_FAILURES = {
    "BackoffLimitExceeded": "its pods failed more often than its backoffLimit of {backoffLimit} allows",
    "DeadlineExceeded": "it ran longer than its activeDeadlineSeconds of {activeDeadlineSeconds} s",
    "PodFailurePolicy": "its podFailurePolicy ends it after such a failure",
    "FailedIndexes": "some of its indexes failed for good",
    "MaxFailedIndexesExceeded": "more indexes failed than its maxFailedIndexes of {maxFailedIndexes}",
}


def explain_job(world: ClusterState, job: AnyObject) -> Diagnosis:
    """The verdict on a Job."""
    about, status, spec = ref(job), job.found, job.wanted
    failed = job.condition("Failed") or job.condition("FailureTarget")
    if failed is not None and failed.true:
        below = explain_pods(world, pods_of(world, job))
        why = _FAILURES.get(failed.reason, sentence(failed.message or failed.reason)).format_map(_Known(spec))
        step = Next("Fix its pods' errors, then recreate the Job", kubectl(job.namespace, "delete", str(about)))
        own = Finding(f"Job{failed.reason}", f"Job {job.name} has failed: {why}.", step, about)
        diagnosis = Diagnosis(State.BROKEN, (), (own,))
        # The pods' problem is the cause; the Job's failure is a consequence.
        return broken(about, f"has failed: {why}", *below, diagnosis)
    if (done := job.condition("Complete")) is not None and done.true:
        return fine(about, f"is done, with {count(int(status.get('succeeded') or 0), 'pod')} that succeeded")
    if spec.get("suspend"):
        patch = '{"spec":{"suspend":false}}'
        step = Next("Resume it", kubectl(job.namespace, "patch", str(about), "-p", patch))
        return broken(
            about, "is suspended", Finding("Suspended", f"Job {job.name} is suspended, so it has no pods.", step)
        )
    refusal = next((e for e in world.events(job) if e.reason in ("FailedCreate", "SuccessfulCreate")), None)
    if refusal is not None and refusal.reason == "FailedCreate":
        return broken(about, "cannot create its pods", refused(refusal.message, home(world, job)))
    below = explain_pods(world, pods_of(world, job))
    says = f"{count(int(status.get('active') or 0), 'pod')} at work, {status.get('failed', 0)} failed"
    if any(v.state is State.BROKEN for v in below):
        return broken(about, says, *below)
    return waiting(about, f"{says}, for {ago(job.metadata.creation_timestamp, world.now)}", *below)


class _Known(dict[str, object]):
    """Fields of a spec for a sentence; absent ones have their default's name."""

    def __missing__(self, key: str) -> str:
        return "the default"


def explain_cron_job(world: ClusterState, cron: AnyObject) -> Diagnosis:
    """The verdict on a CronJob."""
    about, spec = ref(cron), cron.wanted
    if spec.get("suspend"):
        patch = '{"spec":{"suspend":false}}'
        step = Next("Resume it", kubectl(cron.namespace, "patch", str(about), "-p", patch))
        return broken(
            about,
            "is suspended",
            Finding("Suspended", f"CronJob {cron.name} is suspended, so it starts no Jobs.", step),
        )
    schedule, zone = str(spec.get("schedule", "")), spec.get("timeZone")
    if wrong := check(schedule):
        step = Next("Fix the schedule", kubectl(cron.namespace, "edit", str(about)))
        cause = f"Its schedule {schedule!r} cannot be read: {wrong}."
        return broken(about, "has an invalid schedule", Finding("ScheduleWrong", cause, step))
    refusal = next((e for e in world.events(cron) if e.reason in ("FailedCreate", "SuccessfulCreate")), None)
    if refusal is not None and refusal.reason == "FailedCreate":
        return broken(about, "cannot create its Jobs", refused(refusal.message, about))
    jobs = [j for j in world.find(JOBS, AnyObject, cron.namespace) if j.controller and j.controller.uid == cron.uid]
    latest = max(jobs, key=lambda j: (j.metadata.creation_timestamp or world.now, j.name), default=None)
    below = explain_job(world, latest) if latest is not None else None
    if below is not None and below.state is State.BROKEN:
        return broken(about, "its latest Job has a problem", below)
    if below is not None and spec.get("concurrencyPolicy") == "Forbid" and below.state is State.WAITING:
        return waiting(about, "starts no new Job while one is active (concurrencyPolicy Forbid)", below)
    coming = next(due(schedule, zone if isinstance(zone, str) else None, world.now), None)
    says = f"is due next at {coming:%Y-%m-%d %H:%M} UTC" if coming is not None else "is never due"
    return fine(about, says, *([below] if below is not None else []))
