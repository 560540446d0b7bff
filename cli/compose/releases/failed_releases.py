"""Detects from its pods that a release has never worked. Pure.

`up -d` does not wait for the services, so the history records its release as a success. If that release damages the
database and crashes, the next update must not make it the rollback point: `--rollback --with-data` would restore the
damaged data.

The opposite mistake loses data too. A release that has worked for weeks and crashes today must become the rollback
point, or a rollback with the data discards those weeks.

So a release counts as failed only if one of its pods has done nothing but fail, none of its other changed services is
ready, and it was deployed less than a day ago.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime, timedelta

from cli.compose import naming
from cli.compose.cluster.history import History
from kybern.api.records.compose.deploys import Journal, Result
from kybern.api.types import ContainerStatus, Pod

# The longest time from one crash to the next in a crash loop: a node's restart back-off of at most five minutes, plus a
# short run. A pod that has lived longer than one such round per start must have had a long, healthy run.
_CRASH_ROUND = timedelta(seconds=390)
# A pod gets this long to become ready. `up --wait` tolerates a crashing service for the same time.
_START_PATIENCE = timedelta(seconds=90)
_MIN_GOOD_RUN = timedelta(seconds=5)
# A pod that was created this long after the deploy is no evidence: it has replaced another pod, which may have worked.
_ROLLOUT_TIME = timedelta(hours=1)
# A release that stays deployed this long no longer counts as failed. Its owner evidently accepts the crashing service,
# and the other services have written data that a rollback must not discard.
_REPAIR_TIME = timedelta(days=1)


def applied_unseen_at(history: History, journal: Journal) -> datetime | None:
    """Return when the current release was deployed, if it counts as a success only because nobody waited for it.

    Returns None if a command has seen the release healthy, if it is unfinished anyway, or if there is no earlier one.
    """
    current = history.current
    if not current.has_succeeded or not current.number or history.previous.revision is None:
        return None
    deploys = [deploy for deploy in journal.deploys if deploy.revision == current.number]
    if not deploys or deploys[0].number != current.number or any(each.result is Result.SUCCEEDED for each in deploys):
        return None
    return deploys[0].started


def has_never_worked(history: History, pods: Sequence[Pod], applied_at: datetime, now: datetime) -> bool:
    """Return whether a service that the current release changed has only failed, and no other changed one is ready."""
    earlier = {each["metadata"]["name"]: each["spec"]["template"] for each in history.previous.workloads}
    changed = {
        each["metadata"]["name"]
        for each in history.current.workloads
        if each["spec"]["template"] != earlier.get(each["metadata"]["name"])
    }
    own = [pod for pod in pods if pod.metadata.labels.get(naming.SERVICE) in changed and not pod.deleting]
    failed = set()
    for pod in own:
        if (created := pod.metadata.creation_timestamp) is None or abs(created - applied_at) >= _ROLLOUT_TIME:
            continue
        if not _has_successor(pod, created, pods) and _has_only_failed(pod, created, now):
            failed.add(pod.metadata.labels[naming.SERVICE])
    # A failed service does not count as serving, although its old pod may be ready, or its crashing pod for a moment.
    serving = {pod.metadata.labels[naming.SERVICE] for pod in own if _is_ready(pod)} - failed
    return bool(failed) and not serving and now - applied_at < _REPAIR_TIME


def _is_ready(pod: Pod) -> bool:
    return any(each.type == "Ready" and each.status == "True" for each in pod.status.conditions)


def _has_successor(pod: Pod, created: datetime, pods: Sequence[Pod]) -> bool:
    """Return whether a pod has ended and its service has a newer pod.

    A task's failed attempt and an evicted pod are kept for their logs, even if the next pod works. So they do not show
    that the release has failed.
    """
    service = pod.metadata.labels[naming.SERVICE]
    own = (each.metadata for each in pods if each.metadata.labels.get(naming.SERVICE) == service)
    return pod.finished and any((each.creation_timestamp or created) > created for each in own)


def _has_only_failed(pod: Pod, created: datetime, now: datetime) -> bool:
    if any(_has_only_crashed(status, created, now) for status in pod.status.container_statuses):
        return True
    ready = next((condition for condition in pod.status.conditions if condition.type == "Ready"), None)
    if ready is None or ready.status == "True" or ready.last_transition_time is None or pod.finished:
        return False
    was_never_ready = ready.last_transition_time - created < _MIN_GOOD_RUN
    return was_never_ready and now - created > _START_PATIENCE


def _has_only_crashed(status: ContainerStatus, created: datetime, now: datetime) -> bool:
    last = status.state.terminated or status.last_state.terminated
    if last is None or last.exit_code == 0 or last.started_at is None or last.finished_at is None:
        return False
    if last.reason in ("Unknown", "ContainerStatusUnknown"):
        # The container stopped because its node went down, which is not the release's fault.
        return False
    # Many services crash a few times while their database starts. One that has since run for much longer than its last
    # attempt has recovered.
    running = status.state.running
    if (
        running
        and running.started_at
        and now - running.started_at > 2 * (last.finished_at - last.started_at) + _MIN_GOOD_RUN
    ):
        return False
    return last.finished_at - created < (status.restart_count + 1) * _CRASH_ROUND
