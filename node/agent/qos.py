"""Quality of service, and the numbers that the kernel gets for requests and limits."""

from __future__ import annotations

from kybern.api import quantity
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import PodSpec
from kybern.api.types.pods import ResourceRequirements
from node.runtime.interface import Limits

GUARANTEED = "Guaranteed"
BURSTABLE = "Burstable"
BEST_EFFORT = "BestEffort"

_PERIOD_US = 100_000
# The kernel accepts no shorter quota and no fewer shares.
_LEAST_QUOTA_US = 1_000
_LEAST_SHARES = 2
_MOST_SHARES = 262_144


def qos_class(spec: PodSpec) -> str:
    """The class that requests and limits of all containers make, or those of the pod where it has them."""
    asked = False
    guaranteed = True
    every = (*spec.init_containers, *spec.containers)
    for wanted in [spec.resources] if spec.resources is not None else [c.resources for c in every]:
        for name in ("cpu", "memory"):
            limit = quantity.of(wanted.limits.get(name))
            request = quantity.of(wanted.requests.get(name, wanted.limits.get(name)))
            asked = asked or limit > 0 or request > 0
            guaranteed = guaranteed and limit > 0 and request == limit
    if not asked:
        return BEST_EFFORT
    return GUARANTEED if guaranteed else BURSTABLE


def limits_of(spec: PodSpec, container: ContainerSpec, *, capacity: int) -> Limits:
    """What the kernel enforces for a container; `capacity` is the node's memory in bytes."""
    return _limits(effective(spec, container), oom_score_adj(spec, container, capacity))


def pod_limits(spec: PodSpec) -> Limits | None:
    """What the kernel enforces for all containers together; None for a pod without limits of its own."""
    if spec.resources is None or not spec.resources.limits:
        return None
    together = sum(quantity.milli(c.resources.requests.get("cpu")) for c in spec.containers)
    requests = {"cpu": f"{together}m", **spec.resources.requests} if together else spec.resources.requests
    return _limits(ResourceRequirements(requests=requests, limits=spec.resources.limits), 0)


def _limits(wanted: ResourceRequirements, score: int) -> Limits:
    cpu_limit = quantity.milli(wanted.limits.get("cpu"))
    cpu_request = quantity.milli(wanted.requests.get("cpu", wanted.limits.get("cpu")))
    quota = max(_LEAST_QUOTA_US, cpu_limit * _PERIOD_US // 1000) if cpu_limit else 0
    return Limits(
        cpu_shares=min(_MOST_SHARES, max(_LEAST_SHARES, cpu_request * 1024 // 1000)),
        cpu_period_us=_PERIOD_US if quota else 0,
        cpu_quota_us=quota,
        memory_bytes=quantity.whole(wanted.limits.get("memory")),
        oom_score_adj=score,
    )


def effective(spec: PodSpec, container: ContainerSpec) -> ResourceRequirements:
    """A container's requests and limits, falling back to the pod-level resources.

    A pod's request is shared by the containers that do not have one; each of them may use all of the pod's limit.
    """
    own, of_pod = container.resources, spec.resources
    if of_pod is None:
        return own
    requests = dict(own.requests)
    for name in of_pod.requests.keys() - own.requests.keys() - own.limits.keys():
        others = [c.resources.requests.get(name, c.resources.limits.get(name)) for c in spec.containers]
        left = quantity.of(of_pod.requests[name]) - sum(quantity.of(other) for other in others if other is not None)
        requests[name] = f"{max(left, quantity.of(0)) / max(1, others.count(None)):f}"
    return ResourceRequirements(requests=requests, limits={**of_pod.limits, **own.limits})


def oom_score_adj(spec: PodSpec, container: ContainerSpec, capacity: int) -> int:
    """Which processes the kernel kills first when memory runs out: those that use more than they asked for."""
    kind = qos_class(spec)
    if kind == GUARANTEED:
        return -997
    if kind == BEST_EFFORT:
        return 1000
    wanted = effective(spec, container)
    request = quantity.whole(wanted.requests.get("memory", wanted.limits.get("memory")))
    share = 1000 - 1000 * request // capacity if capacity else 1000
    # Strictly between those of the two other classes.
    return min(999, max(3, share))
