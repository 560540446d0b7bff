"""Whose requests and limits count for a pod, its own or its containers', and the QoS class that they make. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from kybern.api import quantity
from kybern.api.types import PodSpec
from kybern.api.types.pods import ResourceRequirements

GUARANTEED = "Guaranteed"
BURSTABLE = "Burstable"
BEST_EFFORT = "BestEffort"
# Why neither the scheduler nor a node starts a pod that has claims for devices.
NO_RESOURCE_CLAIMS = "spec.resourceClaims: dynamic resource allocation is not supported"

_NONE = ResourceRequirements()


def of_whole_pod(spec: PodSpec) -> ResourceRequirements:
    """What a pod states for all its containers together. A missing `spec.resources` means the same as an empty one."""
    return spec.resources or _NONE


def qos_class(spec: PodSpec | Mapping[str, Any]) -> str:
    """How early a pod is killed when its node runs out of memory.

    It is Guaranteed if each container limits CPU and memory and requests just that, and BestEffort if none states
    anything. What the pod states as a whole decides alone.
    """
    if isinstance(spec, PodSpec):
        whole, parts = of_whole_pod(spec), [c.resources for c in (*spec.init_containers, *spec.containers)]
    else:
        containers = (*(spec.get("initContainers") or ()), *(spec.get("containers") or ()))
        whole, parts = _stated(spec), [_stated(container) for container in containers]
    return _class_of([whole] if whole.requests or whole.limits else parts)


def _stated(owner: Mapping[str, Any]) -> ResourceRequirements:
    resources = owner.get("resources") or {}
    return ResourceRequirements(requests=resources.get("requests") or {}, limits=resources.get("limits") or {})


def _class_of(parts: Iterable[ResourceRequirements]) -> str:
    states_any, is_guaranteed = False, True
    for part in parts:
        for name in ("cpu", "memory"):
            limit = quantity.of(part.limits.get(name))
            # A request that is not stated is the limit.
            request = quantity.of(part.requests[name]) if name in part.requests else limit
            states_any = states_any or limit > 0 or request > 0
            is_guaranteed = is_guaranteed and limit > 0 and request == limit
    if not states_any:
        return BEST_EFFORT
    return GUARANTEED if is_guaranteed else BURSTABLE
