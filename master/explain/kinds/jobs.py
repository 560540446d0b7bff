"""Why a Job or a CronJob does not do its work."""

from __future__ import annotations

from datetime import datetime, timedelta

from kybern import reasons
from kybern.api.helpers.schedules import FAILED_RUN, check, due
from kybern.api.kinds.batch import JOBS
from kybern.api.records.backups import drills
from kybern.explain.model import Diagnosis, State, broken, fine, waiting
from kybern.findings import Finding, Next, Severity
from kybern.formatting import ago, command_line, count, kubectl, ref, sentence
from kybern.reasons import FindingReason
from kybern.struct import replace
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds.admission import refused
from master.explain.kinds.pods import explain_pods
from master.explain.kinds.workloads import pods_of
from master.explain.owners import home

_MISSED_AFTER = timedelta(seconds=50)
# Skipping a run or two is what Forbid is for.
_BLOCKED_AFTER = timedelta(minutes=30)
_FAILURES = {
    reasons.JOB_BACKOFF_LIMIT_EXCEEDED: "its pods failed more often than its backoffLimit of {backoffLimit} allows",
    reasons.JOB_DEADLINE_EXCEEDED: "it ran longer than its activeDeadlineSeconds of {activeDeadlineSeconds} s",
    reasons.JOB_POD_FAILURE_POLICY: "its podFailurePolicy ends it after such a failure",
    reasons.JOB_FAILED_INDEXES: "some of its indexes failed for good",
    reasons.JOB_MAX_FAILED_INDEXES_EXCEEDED: "more indexes failed than its maxFailedIndexes of {maxFailedIndexes}",
}


def explain_job(world: ClusterState, job: AnyObject) -> Diagnosis:
    """The verdict on a Job."""
    about, status, spec = ref(job), job.found, job.wanted
    failed = job.condition("Failed") or job.condition("FailureTarget")
    if failed is not None and failed.true:
        pods = pods_of(world, job)
        below = explain_pods(world, pods)
        reason = FindingReason(f"Job{failed.reason}")
        why = _FAILURES.get(reason, sentence(failed.message or failed.reason)).format_map(_Known(spec))
        step = Next("Fix its pods' errors, then recreate the Job", kubectl(job.namespace, "delete", str(about)))
        own = Finding(reason, f"Job {job.name} has failed: {why}.", step, about)
        # A deadline, and failures under restartPolicy OnFailure, make the controller delete them.
        if not pods and (lines := world.kept_log(job)):
            command = command_line("kybern", "logs", str(about), "-n", job.namespace, "--since", "3d")
            own = replace(
                own, lines=lines, next=Next("Read its pods' logs, fix the error and recreate the Job", command)
            )
        diagnosis = Diagnosis(State.BROKEN, (), (own,))
        # The pods' problem is the cause; the Job's failure is a consequence.
        return broken(about, f"has failed: {why}", *below, diagnosis)
    if (done := job.condition("Complete")) is not None and done.true:
        return fine(about, f"is done, with {count(int(status.get('succeeded') or 0), 'pod')} that succeeded")
    if spec.get("suspend"):
        patch = '{"spec":{"suspend":false}}'
        step = Next("Resume it", kubectl(job.namespace, "patch", str(about), "-p", patch))
        return broken(
            about, "is suspended", Finding(reasons.SUSPENDED, f"Job {job.name} is suspended, so it has no pods.", step)
        )
    refusal = next((e for e in world.events(job) if e.reason in ("FailedCreate", "SuccessfulCreate")), None)
    if refusal is not None and refusal.reason == "FailedCreate":
        return broken(about, "cannot create its pods", refused(refusal.message, home(world, job)))
    below = explain_pods(world, pods_of(world, job))
    says = f"has {count(int(status.get('active') or 0), 'active pod')} and {status.get('failed', 0)} that failed"
    if any(v.state is State.BROKEN for v in below):
        return broken(about, says, *below)
    return waiting(about, f"{says}, and was created {ago(job.metadata.creation_timestamp, world.now)} ago", *below)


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
            Finding(reasons.SUSPENDED, f"CronJob {cron.name} is suspended, so it starts no Jobs.", step),
        )
    schedule, zone = str(spec.get("schedule", "")), spec.get("timeZone")
    if wrong := check(schedule):
        step = Next("Fix the schedule", kubectl(cron.namespace, "edit", str(about)))
        cause = f"The CronJob's schedule {schedule!r} cannot be read: {wrong}."
        return broken(about, "has an invalid schedule", Finding(reasons.SCHEDULE_WRONG, cause, step))
    if drills.ANNOTATION in cron.metadata.annotations:
        step = Next("Only if the original cluster is gone for good, end the drill", drills.TAKE_OVER)
        cause = "This cluster is a drill: it was restored from a backup, and runs no CronJob."
        return broken(about, "does not run in a drill", Finding(drills.REASON, cause, step))
    refusal = next((e for e in world.events(cron) if e.reason in ("FailedCreate", "SuccessfulCreate")), None)
    if refusal is not None and refusal.reason == "FailedCreate":
        return broken(about, "cannot create its Jobs", refused(refusal.message, about))
    jobs = [j for j in world.find(JOBS, AnyObject, cron.namespace) if j.controller and j.controller.uid == cron.uid]
    jobs.sort(key=lambda j: (j.metadata.creation_timestamp or world.now, j.name), reverse=True)
    below = explain_job(world, jobs[0]) if jobs else None
    if below is not None and below.state is State.BROKEN:
        return broken(about, "its latest Job has a problem", below)
    finished = next((job for job in jobs if _holds(job, "Complete") or _holds(job, "Failed")), None)
    if finished is not None and _holds(finished, "Failed"):
        return broken(about, "its last finished Job has failed, and no later one is done", explain_job(world, finished))
    if (failed := cron.metadata.annotations.get(FAILED_RUN)) and world.missing(JOBS, failed, cron.namespace):
        cause = f"No run of CronJob {cron.name} has succeeded since Job {sentence(failed, 63)} failed."
        step = Next(
            "Read the logs and fix the error",
            command_line("kybern", "logs", str(about), "-n", cron.namespace, "--since", "3d"),
        )
        return broken(about, "its last run has failed", Finding(reasons.RUN_FAILED, cause, step, about))
    if (missed := missed_run(cron, world.now)) is not None:
        return broken(about, "has not started its last run", missed, *([below] if below is not None else []))
    if below is not None and spec.get("concurrencyPolicy") == "Forbid" and below.state is State.WAITING:
        return waiting(about, "starts no new Job while one is active (concurrencyPolicy Forbid)", below)
    coming = next(due(schedule, zone if isinstance(zone, str) else None, world.now), None)
    says = f"is due next at {coming:%Y-%m-%d %H:%M} UTC" if coming is not None else "is never due"
    return fine(about, says, *([below] if below is not None else []))


def _holds(job: AnyObject, kind: str) -> bool:
    return (condition := job.condition(kind)) is not None and condition.true


def missed_run(cron: AnyObject, now: datetime) -> Finding | None:
    """A run that is long due and was not started."""
    spec, forbids = cron.wanted, cron.wanted.get("concurrencyPolicy") == "Forbid"
    schedule, zone = str(spec.get("schedule", "")), spec.get("timeZone")
    if spec.get("suspend") or check(schedule):
        return None
    written = cron.found.get("lastScheduleTime")
    last = datetime.fromisoformat(written) if written else cron.metadata.creation_timestamp or now
    moment = next(due(schedule, zone if isinstance(zone, str) else None, last), None)
    blocked = forbids and cron.found.get("active")
    if moment is None or now - moment < (_BLOCKED_AFTER if blocked else _MISSED_AFTER):
        return None
    cause = f"CronJob {cron.name} has started no Job for the run of {moment:%Y-%m-%d %H:%M} UTC or any later one"
    if blocked:
        cause += ": an earlier Job is still active, and its concurrencyPolicy is Forbid"
        step = Next("Find the active Job, and delete it if it hangs", kubectl(cron.namespace, "get", "jobs"))
    else:
        step = Next("See its events", kubectl(cron.namespace, "describe", "cronjob", cron.name))
    return Finding(reasons.SCHEDULE_MISSED, f"{cause}.", step, ref(cron), severity=Severity.WARNING)
