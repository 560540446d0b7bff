"""Reconstructs exited containers from the pod's status when the runtime no longer has them.

A container that `docker container prune` removed must neither run again nor change its status. Pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime

from kybern.api.types import ContainerStatus, Pod
from kybern.api.types.pods import StateTerminated
from node.agent.model import BACKOFF_LABEL, STOPPED_LABEL, TROUBLE, PodFacts
from node.agent.restarts import wait_of_attempt
from node.runtime.interface import Container, ContainerState, PodIdentity, Sandbox

_EPOCH = datetime.fromtimestamp(0, UTC)

# Defaults for a termination that was never observed.
_UNSEEN = StateTerminated(
    exit_code=137,
    reason="ContainerStatusUnknown",
    message="The container could not be located when the pod was looked at",
)


def remember(facts: PodFacts) -> PodFacts:
    """The same facts, with `forgotten` filled from the pod's status."""
    present = {c.name for c in facts.containers}
    forgotten = tuple(c for c in _reported(facts.pod, facts.last_sandbox) if c.name not in present)
    return replace(facts, forgotten=forgotten) if forgotten else facts


def _reported(pod: Pod, sandbox: Sandbox | None) -> Iterator[Container]:
    told = pod.status
    for status in (*told.init_container_statuses, *told.container_statuses, *told.ephemeral_container_statuses):
        if status.container_id:
            yield _container(pod, status, sandbox)


def _container(pod: Pod, status: ContainerStatus, sandbox: Sandbox | None) -> Container:
    waiting = status.state.waiting
    ended = status.state.terminated or (status.last_state.terminated if waiting is not None else None) or _UNSEEN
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
        labels={BACKOFF_LABEL: f"{wait_of_attempt(status.restart_count):g}", STOPPED_LABEL: TROUBLE}
        if crashing
        else {},
    )
