"""A Deployment's status: counts, and the conditions that `kubectl rollout status` waits for."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from kybern.api.helpers import conditions
from kybern.api.types import Condition, Deployment, DeploymentStatus
from master.controllers.workloads.deployments.revisions import Rollout
from master.controllers.workloads.deployments.scaling import bounds

AVAILABLE = "Available"
PROGRESSING = "Progressing"
FAILURE = "ReplicaFailure"

COMPLETE = "NewReplicaSetAvailable"
TIMED_OUT = "ProgressDeadlineExceeded"
PAUSED = "DeploymentPaused"
RESUMED = "DeploymentResumed"
FOUND = "FoundNewReplicaSet"
CREATED = "NewReplicaSetCreated"
UPDATED = "ReplicaSetUpdated"

# The largest deadline stands for none.
_NO_DEADLINE = 2**31 - 1


@dataclass(frozen=True, slots=True)
class Counts:
    """Pod counts by state."""

    replicas: int
    updated: int
    ready: int
    available: int
    unavailable: int
    terminating: int | None = 0


def counts(current: Rollout) -> Counts:
    """Pods of all ReplicaSets, from their status."""
    available = sum(s.status.available_replicas for s in current.all)
    return Counts(
        replicas=sum(s.status.replicas for s in current.all),
        updated=current.new.status.replicas if current.new is not None else 0,
        ready=sum(s.status.ready_replicas for s in current.all),
        available=available,
        unavailable=max(sum(s.spec.replicas for s in current.all) - available, 0),
        terminating=sum(s.status.terminating_replicas or 0 for s in current.all),
    )


def complete(deployment: Deployment, now: Counts) -> bool:
    """Whether all desired pods are up to date and available, and no others remain."""
    return deployment.spec.replicas == now.updated == now.replicas == now.available


def has_deadline(deployment: Deployment) -> bool:
    """Whether the Deployment has a progress deadline."""
    return deployment.spec.progress_deadline_seconds != _NO_DEADLINE


def seconds_to_deadline(deployment: Deployment, now: datetime) -> float | None:
    """Seconds until the progress deadline, from the stored condition; None if no rollout is active."""
    condition = conditions.find(deployment.status.conditions, PROGRESSING)
    if condition is None or not has_deadline(deployment) or condition.last_update_time is None:
        return None
    if deployment.spec.paused or condition.reason in (COMPLETE, TIMED_OUT):
        return None
    return deployment.spec.progress_deadline_seconds + (condition.last_update_time - now).total_seconds()


def assess(current: Rollout, now: datetime) -> tuple[Condition, ...]:
    """Compute the conditions."""
    deployment = current.deployment
    pod_counts = counts(current)
    result = _assess_availability(deployment, pod_counts, now)
    result = _assess_failure(current, result, now)
    if not has_deadline(deployment):
        return conditions.without(result, PROGRESSING)
    progress = _progress(current, pod_counts, now)
    return result if progress is None else conditions.with_condition(result, progress, now)


def _assess_availability(deployment: Deployment, pod_counts: Counts, now: datetime) -> tuple[Condition, ...]:
    enough = pod_counts.available >= deployment.spec.replicas - bounds(deployment).unavailable
    condition = Condition(
        type=AVAILABLE,
        status="True" if enough else "False",
        reason="MinimumReplicasAvailable" if enough else "MinimumReplicasUnavailable",
        message=f"Deployment {'has' if enough else 'does not have'} minimum availability.",
        last_update_time=now,
    )
    before = conditions.find(deployment.status.conditions, AVAILABLE)
    if before is not None and before.status == condition.status:
        return deployment.status.conditions
    return conditions.with_condition(deployment.status.conditions, condition, now)


def _assess_failure(current: Rollout, present: Sequence[Condition], now: datetime) -> tuple[Condition, ...]:
    """Propagate a ReplicaSet's failure to create pods, preferring the current one's."""
    sets = ([current.new] if current.new is not None else []) + list(current.old)
    failure = next((c for s in sets if (c := conditions.find(s.status.conditions, FAILURE)) is not None), None)
    if failure is None:
        return conditions.without(present, FAILURE)
    before = conditions.find(present, FAILURE)
    if before is not None and (before.status, before.message) == (failure.status, failure.message):
        return tuple(present)
    copy = Condition(FAILURE, failure.status, failure.reason, failure.message, last_update_time=now)
    return conditions.with_condition(present, copy, now)


def _progress(current: Rollout, pod_counts: Counts, now: datetime) -> Condition | None:
    """The new Progressing condition; None when the stored one is still right."""
    deployment = current.deployment
    before = conditions.find(deployment.status.conditions, PROGRESSING)
    reason = before.reason if before is not None else ""

    def say(status: str, why: str, message: str) -> Condition:
        return Condition(PROGRESSING, status, why, message, last_update_time=now)

    if deployment.spec.paused:
        return None if reason in (PAUSED, TIMED_OUT) else say("Unknown", PAUSED, "Deployment is paused")
    if reason == PAUSED:
        return say("Unknown", RESUMED, "Deployment is resumed")
    if current.new is None and (before is None or deployment.deleting):
        return None
    # `Recreate` has no new ReplicaSet while old pods are stopping.
    kind, name = ("Deployment", deployment.name) if current.new is None else ("ReplicaSet", current.new.name)
    if reason == COMPLETE and pod_counts.replicas == pod_counts.updated:
        # Pod churn after a completed rollout is not a new rollout.
        return None
    if complete(deployment, pod_counts):
        return say("True", COMPLETE, f'{kind} "{name}" has successfully progressed.')
    if before is None:
        return say("True", FOUND, f'Found new replica set "{name}"')
    if _moves(deployment.status, pod_counts):
        return say("True", UPDATED, f'{kind} "{name}" is progressing.')
    left = seconds_to_deadline(deployment, now)
    if left is not None and left < 0:
        return say("False", TIMED_OUT, f'{kind} "{name}" has timed out progressing.')
    return None


def _moves(before: DeploymentStatus, pod_counts: Counts) -> bool:
    return (
        pod_counts.updated > before.updated_replicas
        or pod_counts.replicas - pod_counts.updated < before.replicas - before.updated_replicas
        or pod_counts.ready > before.ready_replicas
        or pod_counts.available > before.available_replicas
    )


def created(current: Rollout, name: str, now: datetime) -> tuple[Condition, ...]:
    """The conditions once the current template's ReplicaSet was made."""
    condition = Condition(PROGRESSING, "True", CREATED, f'Created new replica set "{name}"', last_update_time=now)
    return conditions.with_condition(current.deployment.status.conditions, condition, now)


def document(deployment: Deployment, pod_counts: Counts, new_conditions: Sequence[Condition]) -> dict[str, Any]:
    """The status as a merge patch; fields that are zero are absent, hence None."""
    return {
        "observedGeneration": deployment.metadata.generation or None,
        "replicas": pod_counts.replicas or None,
        "updatedReplicas": pod_counts.updated or None,
        "readyReplicas": pod_counts.ready or None,
        "availableReplicas": pod_counts.available or None,
        "unavailableReplicas": pod_counts.unavailable or None,
        "terminatingReplicas": pod_counts.terminating,
        "conditions": [conditions.to_document(c) for c in new_conditions] or None,
    }


def differs(deployment: Deployment, new: dict[str, Any]) -> bool:
    """Whether a status differs from the stored one."""
    old = deployment.status
    pod_counts = Counts(
        old.replicas, old.updated_replicas, old.ready_replicas, old.available_replicas, old.unavailable_replicas,
        old.terminating_replicas,
    )  # fmt: skip
    stored = document(deployment, pod_counts, old.conditions)
    stored["observedGeneration"] = old.observed_generation or None
    return stored != new
