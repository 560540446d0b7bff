"""Deletes pods that are in no way to blame, with the condition DisruptionTarget. Functions raise StatusError."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers import conditions
from kybern.api.types import Condition, Pod
from kybern.client.fenced import FencedClient, LeadershipLostError
from kybern.clock import Clock


@contextmanager
def _unless_gone() -> Iterator[None]:
    try:
        yield
    except StatusError as error:
        if isinstance(error, LeadershipLostError) or error.reason != Reason.NOT_FOUND:
            raise


async def write_conditions(client: FencedClient, pod: Pod, new_conditions: Iterable[Condition], **status: str) -> None:
    """Replace the conditions of a pod that has not changed."""
    patch = {
        "metadata": {"uid": pod.uid, "resourceVersion": pod.metadata.resource_version},
        "status": {**status, "conditions": [conditions.to_document(c) for c in new_conditions]},
    }
    with _unless_gone():
        await client.patch(resources.PODS, pod.name, patch, pod.namespace, subresource="status")


async def disrupt(client: FencedClient, clock: Clock, pod: Pod, reason: str, message: str) -> None:
    """Delete a pod with its grace period."""
    if pod.condition("DisruptionTarget") is None:
        why = Condition("DisruptionTarget", "True", reason, message, pod.metadata.generation)
        await write_conditions(client, pod, conditions.with_condition(pod.status.conditions, why, clock.now()))
    with _unless_gone():
        await client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid)


async def remove_now(client: FencedClient, clock: Clock, pod: Pod, reason: str = "", message: str = "") -> None:
    """Remove a pod without waiting for its node."""
    # A Job may hold on to the pod until it has a final phase, and no node is going to write one.
    if not pod.finished:
        new_conditions = pod.status.conditions
        if reason:
            why = Condition("DisruptionTarget", "True", reason, message)
            new_conditions = conditions.with_condition(new_conditions, why, clock.now())
        await write_conditions(client, pod, new_conditions, phase="Failed")
    with _unless_gone():
        await client.delete(resources.PODS, pod.name, pod.namespace, uid=pod.uid, grace_seconds=0)
