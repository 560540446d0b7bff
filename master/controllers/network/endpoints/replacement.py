"""Tells a Service whose pods are being replaced from one that is stopped or down. Pure.

The Ingress proxy holds requests only for the first. It reads no pods or workloads, so it learns this from a label of
the slices, in the same write that takes the last endpoint away.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from kybern.api.records.compose import restart_requests
from kybern.api.records.compose.docker_network import REPLACING_SINCE
from kybern.api.types import EndpointSlice, Pod

# Seconds after which a Service that still has no ready pod counts as down.
REPLACEMENT_TIMEOUT = 60
_STARTING = ("", "ContainerCreating", "PodInitializing")


def began_at(slices: Collection[EndpointSlice], pods: Iterable[Pod], replicas: Collection[int], now: int) -> int | None:
    """When the replacement that is under way began, in seconds since 1970. None if there is none.

    `slices` are as they were last written. `replicas` says how many pods each of the Service's workloads wants.
    """
    staying = {pod.uid: pod for pod in pods if not pod.deleting and not _is_restarting(pod)}
    if any(pod.ready or _has_failed(pod) for pod in staying.values() if not pod.finished):
        return None
    if any(replicas) and _served_by(slices) - staying.keys():
        return now
    # There is no workload for a moment while one of another kind takes its place.
    if replicas and not any(replicas):
        return None
    labels = (each.metadata.labels.get(REPLACING_SINCE, "") for each in slices)
    since = min((int(text) for text in labels if text.isdecimal()), default=None)
    return since if since is not None and abs(now - since) < REPLACEMENT_TIMEOUT else None


def _is_restarting(pod: Pod) -> bool:
    """Whether its node has begun a requested restart. The next container is then the successor."""
    return not pod.ready and restart_requests.is_pending(pod)


def _served_by(slices: Iterable[EndpointSlice]) -> set[str]:
    """The uids of the pods that get requests."""
    return {
        endpoint.target_ref.uid
        for each in slices
        for endpoint in each.endpoints
        if endpoint.target_ref is not None and endpoint.conditions.serving and not endpoint.conditions.terminating
    }


def _has_failed(pod: Pod) -> bool:
    """Whether a container cannot start, or waits for its next attempt."""
    states = (status.state for status in (*pod.status.init_container_statuses, *pod.status.container_statuses))
    return any(state.waiting is not None and state.waiting.reason not in _STARTING for state in states)
