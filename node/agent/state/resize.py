"""In-place resize of the CPU and memory of running containers.

Pure. A container's resources come from a label set at its creation, and later from the pod's status.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from kybern.api import quantity
from kybern.api.pod_resources import of_whole_pod
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import ContainerStatus, Pod
from kybern.api.types.pods import ResourceRequirements
from node.agent.state.model import (
    RESOURCES_LABEL,
    STOPPED_FOR_CHANGE,
    NodeAllocation,
    PodFacts,
    ResizeContainer,
    StopContainer,
    is_live,
    is_sidecar,
)
from node.agent.views import replaced
from node.runtime.interface import Container

PENDING = "PodResizePending"
IN_PROGRESS = "PodResizeInProgress"
INFEASIBLE = "Infeasible"
DEFERRED = "Deferred"
_RESOURCES = ("cpu", "memory")


@dataclass(frozen=True, slots=True)
class ResizeState:
    """The state of a requested resize. Without a reason it is done or in progress."""

    # `Infeasible` or `Deferred`, with a sentence.
    reason: str = ""
    message: str = ""
    # Running containers whose resources differ from the spec.
    waiting: tuple[ContainerSpec, ...] = field(default=())

    @property
    def deferred(self) -> bool:
        """Whether it may be possible later."""
        return self.reason == DEFERRED


def actual_resources(facts: PodFacts, spec: ContainerSpec) -> ResourceRequirements:
    """The resources of the container's newest attempt; before the first one, those that the node has granted it."""
    latest = facts.latest(spec.name)
    if latest is not None and latest.id in facts.resized:
        return facts.resized[latest.id]
    if "statuses" not in facts.cache:
        status = facts.pod.status
        facts.cache["statuses"] = {s.name: s for s in (*status.init_container_statuses, *status.container_statuses)}
    reported: ContainerStatus | None = facts.cache["statuses"].get(spec.name)
    if reported is not None and reported.resources and (latest is None or reported.container_id.endswith(latest.id)):
        return reported.resources
    return (_parse_label(latest.labels.get(RESOURCES_LABEL, "")) if latest is not None else None) or spec.resources


def resources_label(resources: ResourceRequirements) -> str:
    """What RESOURCES_LABEL says."""
    return json.dumps({"requests": resources.requests, "limits": resources.limits}, separators=(",", ":"))


def _parse_label(label: str) -> ResourceRequirements | None:
    try:
        document = json.loads(label)
        return ResourceRequirements(requests=dict(document["requests"]), limits=dict(document["limits"]))
    except (ValueError, KeyError, TypeError):
        return None


def resize_of(facts: PodFacts) -> ResizeState:
    """Whether the requested resize can go ahead."""
    if "resize" not in facts.cache:
        facts.cache["resize"] = _resize_of(facts)
    resize: ResizeState = facts.cache["resize"]
    return resize


def _resize_of(facts: PodFacts) -> ResizeState:
    changed = [spec for spec in _resizable(facts.pod) if _changed(actual_resources(facts, spec), spec.resources)]
    if not changed:
        return ResizeState()
    latest = {spec.name: facts.latest(spec.name) for spec in changed}
    waiting = tuple(spec for spec in changed if (attempt := latest[spec.name]) is not None and is_live(attempt))
    in_progress = facts.pod.condition(IN_PROGRESS)
    if (
        in_progress is not None
        and in_progress.true
        and in_progress.observed_generation == facts.pod.metadata.generation
    ):
        return ResizeState(waiting=waiting)
    requested = _totals(facts.pod, lambda spec, name: _request(spec.resources, name))
    before = _totals(facts.pod, partial(_held, facts))
    for name in _RESOURCES:
        if requested[name] <= before[name] or facts.room is None:
            continue
        capacity, used = facts.room.whole[name], facts.room.used[name]
        if requested[name] > (most := capacity + facts.room.eviction_margin.get(name, 0)):
            text = f"Node didn't have enough capacity: {name}, requested: {requested[name]}, capacity: {most}"
            return ResizeState(INFEASIBLE, text, waiting)
        if requested[name] > capacity - used:
            text = f"Node didn't have enough resource: {name}, requested: {requested[name]}"
            text += f", used: {used}, capacity: {capacity}"
            return ResizeState(DEFERRED, text, waiting)
    return ResizeState(waiting=waiting)


def _held(facts: PodFacts, spec: ContainerSpec, name: str) -> int:
    """What the node still keeps for a container. One that has ended is not updated, so it may show more than that."""
    actual, latest = _request(actual_resources(facts, spec), name), facts.latest(spec.name)
    return actual if latest is not None and is_live(latest) else min(actual, _request(spec.resources, name))


def is_requested(facts: PodFacts) -> bool:
    """Whether the pod asks for a resize."""
    return any(_changed(actual_resources(facts, spec), spec.resources) for spec in _resizable(facts.pod))


def allocated(facts: PodFacts, spec: ContainerSpec) -> ResourceRequirements:
    """The resources allocated to a container: its old ones while a resize is refused."""
    return actual_resources(facts, spec) if resize_of(facts).reason else spec.resources


def held_back(facts: PodFacts) -> dict[str, ResourceRequirements]:
    """By name, the resources that containers keep while a resize is refused; empty if none is."""
    if not resize_of(facts).reason:
        return {}
    return {spec.name: actual_resources(facts, spec) for spec in _resizable(facts.pod)}


def with_resources(pod: Pod, resources: Mapping[str, ResourceRequirements]) -> Pod:
    """The pod with other resources in the named containers, for the downward API and the pod's control group."""
    if not resources:
        return pod

    def changed(specs: Iterable[ContainerSpec]) -> tuple[ContainerSpec, ...]:
        return tuple(replaced(spec, resources=resources.get(spec.name, spec.resources)) for spec in specs)

    containers, init_containers = changed(pod.spec.containers), changed(pod.spec.init_containers)
    return replaced(pod, spec=replaced(pod.spec, containers=containers, init_containers=init_containers))


def next_step(facts: PodFacts, spec: ContainerSpec, container: Container) -> ResizeContainer | StopContainer | None:
    """The action that resizes a running container, if one is due."""
    resize = resize_of(facts)
    if resize.reason or all(spec.name != other.name for other in resize.waiting) or not is_live(container):
        return None
    changed = _changed(actual_resources(facts, spec), spec.resources)
    restarts = {policy.resource_name for policy in spec.resize_policy if policy.restart_policy == "RestartContainer"}
    if restarts & changed:
        grace = float(facts.pod.spec.termination_grace_period_seconds)
        return StopContainer(
            container, spec, grace, f"Container {spec.name} resize requires restart", STOPPED_FOR_CHANGE
        )
    action = ResizeContainer(container, spec)
    failure = facts.failures.get(action.key)
    return action if failure is None or failure.is_due(facts.now) else None


def conditions(facts: PodFacts) -> dict[str, dict[str, Any]]:
    """The pod conditions for a pending or ongoing resize."""
    resize = resize_of(facts)
    if facts.pod.finished or not (resize.waiting or resize.reason):
        return {}
    condition: dict[str, Any] = {"status": "True", "observedGeneration": facts.pod.metadata.generation}
    if resize.reason:
        return {PENDING: {**condition, "reason": resize.reason, "message": resize.message}}
    failed = [f.message for key, f in facts.failures.items() if key.startswith("resize/")]
    return {IN_PROGRESS: {**condition, "reason": "Error", "message": "; ".join(failed)} if failed else condition}


def requests_of(pod: Pod, capacity: Mapping[str, int]) -> Mapping[str, int]:
    """The larger of a pod's allocated and requested resources; what is refused, or is sure to be, does not count."""
    pending = pod.condition(PENDING)
    refused = pending is not None and pending.true
    statuses = {s.name: s for s in (*pod.status.container_statuses, *pod.status.init_container_statuses)}

    def amount(spec: ContainerSpec, name: str) -> int:
        status = statuses.get(spec.name)
        allocated_amount = status.allocated_resources.get(name) if status is not None else None
        own = 0 if refused and allocated_amount is not None else _request(spec.resources, name)
        return max(own if own <= capacity[name] else 0, _amount(name, allocated_amount))

    return _totals(pod, amount)


def _totals(pod: Pod, amount: Callable[[ContainerSpec, str], int]) -> dict[str, int]:
    """The most that a pod requests at any one time, given the `amount` of a resource that each container does."""
    totals = {}
    for name in _RESOURCES:
        sidecars = peak = 0
        for spec in pod.spec.init_containers:
            peak = max(peak, sidecars + amount(spec, name))
            sidecars += amount(spec, name) if is_sidecar(spec) else 0
        running = sidecars + sum(amount(spec, name) for spec in pod.spec.containers)
        totals[name] = max(peak, running, _amount(name, of_whole_pod(pod.spec).requests.get(name)))
    return totals


def allocation_without(pod: Pod, pods: Iterable[Pod], allocatable: Mapping[str, str], margin: int) -> NodeAllocation:
    """The node's allocatable resources and what all other pods use. `margin`: the eviction threshold of memory."""
    capacity = {name: _amount(name, allocatable[name]) for name in _RESOURCES}
    others = [requests_of(other, capacity) for other in pods if other.uid != pod.uid and not other.finished]
    used = {name: sum(other[name] for other in others) for name in _RESOURCES}
    return NodeAllocation(capacity, used, {"memory": margin})


def _resizable(pod: Pod) -> tuple[ContainerSpec, ...]:
    return (*pod.spec.containers, *pod.spec.init_containers)


def _changed(before: ResourceRequirements, after: ResourceRequirements) -> frozenset[str]:
    return frozenset(
        name
        for name in _RESOURCES
        if quantity.of(before.requests.get(name)) != quantity.of(after.requests.get(name))
        or quantity.of(before.limits.get(name)) != quantity.of(after.limits.get(name))
    )


def _request(resources: ResourceRequirements, name: str) -> int:
    return _amount(name, resources.requests.get(name, resources.limits.get(name)))


def _amount(name: str, value: str | int | float | None) -> int:
    """Thousandths of a processor, bytes of memory."""
    return quantity.milli(value) if name == "cpu" else quantity.whole(value)
