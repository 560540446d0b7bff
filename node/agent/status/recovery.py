"""Reconstructs exited containers from the pod's status when the runtime no longer has them.

A container that `docker container prune` removed must neither run again nor change its status. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime

from kybern.api.types import ContainerStatus, Pod
from kybern.api.types.pods import StateTerminated
from node.agent.state.model import (
    BACKOFF_LABEL,
    EVICTED,
    SHUT_DOWN,
    STOPPED_FOR_FAILURE,
    STOPPED_LABEL,
    Eviction,
    PodFacts,
)
from node.agent.state.restarts import backoff_of_attempt
from node.runtime.interface import Container, ContainerState, PodIdentity, Sandbox

_EPOCH = datetime.fromtimestamp(0, UTC)
_RESUMED_EVICTION_GRACE = 1.0

# Defaults for a termination that was never observed.
_STATUS_UNKNOWN = StateTerminated(
    exit_code=137,
    reason="ContainerStatusUnknown",
    message="The container could not be located when the pod was looked at",
)


def recover_containers(facts: PodFacts) -> PodFacts:
    """The same facts, with `forgotten` filled from the pod's status."""
    present = {c.name for c in facts.containers}
    forgotten = tuple(c for c in _reported(facts.pod, facts.last_sandbox) if c.name not in present)
    return replace(facts, forgotten=forgotten) if forgotten else facts


def reported_eviction(pod: Pod) -> Eviction | None:
    """The eviction that an earlier agent began and reported, but did not finish."""
    if pod.finished or pod.status.reason not in (EVICTED, SHUT_DOWN):
        return None
    disruption = pod.condition("DisruptionTarget") is not None
    return Eviction(pod.status.reason, pod.status.message, _RESUMED_EVICTION_GRACE, disruption)


def _reported(pod: Pod, sandbox: Sandbox | None) -> Iterator[Container]:
    pod_status = pod.status
    for status in (
        *pod_status.init_container_statuses,
        *pod_status.container_statuses,
        *pod_status.ephemeral_container_statuses,
    ):
        if status.container_id:
            yield _container(pod, status, sandbox)


def _container(pod: Pod, status: ContainerStatus, sandbox: Sandbox | None) -> Container:
    waiting = status.state.waiting
    ended = (
        status.state.terminated or (status.last_state.terminated if waiting is not None else None) or _STATUS_UNKNOWN
    )
    began = ended.started_at or (status.state.running.started_at if status.state.running is not None else None)
    created = began or ended.finished_at or pod.status.start_time or _EPOCH
    # The status has whole seconds. A container of an earlier sandbox began before the present one was made.
    within = sandbox is not None and created >= sandbox.created_at.replace(microsecond=0)
    crashing = waiting is not None and waiting.reason == "CrashLoopBackOff"
    return Container(
        id=status.container_id.partition("://")[2],
        sandbox_id=sandbox.id if sandbox is not None and within else "",
        pod=PodIdentity(pod.namespace, pod.name, pod.uid),
        name=status.name,
        attempt=status.restart_count,
        state=ContainerState.EXITED,
        image=status.image,
        image_id=status.image_id,
        created_at=created,
        started_at=began,
        finished_at=ended.finished_at,
        exit_code=ended.exit_code,
        reason=ended.reason,
        message=ended.message,
        # A container that was waiting to restart still restarts, whatever its exit code.
        labels={BACKOFF_LABEL: f"{backoff_of_attempt(status.restart_count):g}", STOPPED_LABEL: STOPPED_FOR_FAILURE}
        if crashing
        else {},
    )
