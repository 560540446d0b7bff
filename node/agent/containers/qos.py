"""The numbers that the kernel gets for requests and limits."""

from __future__ import annotations

from kybern.api import quantity
from kybern.api.pod_resources import BEST_EFFORT, GUARANTEED, of_whole_pod, qos_class
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import PodSpec
from kybern.api.types.pods import ResourceRequirements
from node.runtime.interface import ContainerResources

_PERIOD_US = 100_000
# The kernel accepts no shorter quota and no fewer shares.
_MIN_QUOTA_US = 1_000
_MIN_SHARES = 2
_MAX_SHARES = 262_144
# That of the class system-node-critical, which no other class can have.
_NODE_CRITICAL_PRIORITY = 2_000_001_000


def limits_of(spec: PodSpec, container: ContainerSpec, *, capacity: int) -> ContainerResources:
    """What the kernel enforces for a container; `capacity` is the node's memory in bytes."""
    return _limits(effective_resources(spec, container), oom_score_adj(spec, container, capacity))


def pod_limits(spec: PodSpec) -> ContainerResources | None:
    """What the kernel enforces for all containers together; None for a pod without limits of its own."""
    if not (whole := of_whole_pod(spec)).limits:
        return None
    together = sum(quantity.milli(c.resources.requests.get("cpu")) for c in spec.containers)
    requests = {"cpu": f"{together}m", **whole.requests} if together else whole.requests
    return _limits(ResourceRequirements(requests=requests, limits=whole.limits), 0)


def _limits(resources: ResourceRequirements, score: int) -> ContainerResources:
    cpu_limit = quantity.milli(resources.limits.get("cpu"))
    cpu_request = quantity.milli(resources.requests.get("cpu", resources.limits.get("cpu")))
    quota = max(_MIN_QUOTA_US, cpu_limit * _PERIOD_US // 1000) if cpu_limit else 0
    return ContainerResources(
        cpu_shares=min(_MAX_SHARES, max(_MIN_SHARES, cpu_request * 1024 // 1000)),
        cpu_period_us=_PERIOD_US if quota else 0,
        cpu_quota_us=quota,
        memory_bytes=quantity.whole(resources.limits.get("memory")),
        oom_score_adj=score,
    )


def effective_resources(spec: PodSpec, container: ContainerSpec) -> ResourceRequirements:
    """A container's requests and limits, falling back to the pod-level resources.

    A pod's request is shared by the containers that do not have one; each of them may use all of the pod's limit.
    """
    own, of_pod = container.resources, of_whole_pod(spec)
    requests = dict(own.requests)
    for name in of_pod.requests.keys() - own.requests.keys() - own.limits.keys():
        others = [c.resources.requests.get(name, c.resources.limits.get(name)) for c in spec.containers]
        left = quantity.of(of_pod.requests[name]) - sum(quantity.of(other) for other in others if other is not None)
        requests[name] = f"{max(left, quantity.of(0)) / max(1, others.count(None)):f}"
    return ResourceRequirements(requests=requests, limits={**of_pod.limits, **own.limits})


def oom_score_adj(spec: PodSpec, container: ContainerSpec, capacity: int) -> int:
    """Which processes the kernel kills first when memory runs out: those that use more than they asked for."""
    kind = qos_class(spec)
    if kind == GUARANTEED or spec.priority >= _NODE_CRITICAL_PRIORITY:
        return -997
    if kind == BEST_EFFORT:
        return 1000
    request = _memory_request(spec, container)
    if container.restart_policy == "Always" and any(c.name == container.name for c in spec.init_containers):
        # A sidecar must not go before the containers that it serves.
        request = max(request, min((_memory_request(spec, c) for c in spec.containers), default=0))
    share = 1000 - 1000 * request // capacity if capacity else 1000
    # Strictly between those of the two other classes.
    return min(999, max(3, share))


def _memory_request(spec: PodSpec, container: ContainerSpec) -> int:
    resources = effective_resources(spec, container)
    return quantity.whole(resources.requests.get("memory", resources.limits.get("memory")))
