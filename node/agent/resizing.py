"""In-place resize of the CPU and memory of running containers.

Pure. A container's resources come from a label set at its creation, and later from the pod's status.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from kybern.api import quantity
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import ResourceRequirements
from node.agent.model import (
    CHANGED,
    RESOURCES_LABEL,
    PodFacts,
    ResizeContainer,
    Room,
    StopContainer,
    is_live,
    is_sidecar,
)
from node.runtime.interface import Container

PENDING, IN_PROGRESS = "PodResizePending", "PodResizeInProgress"
INFEASIBLE, DEFERRED = "Infeasible", "Deferred"
_RESOURCES = ("cpu", "memory")


@dataclass(frozen=True, slots=True)
class Resize:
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


def given(facts: PodFacts, spec: ContainerSpec) -> ResourceRequirements:
    """The resources of the container's newest attempt, or those of the spec if there is none."""
    latest = facts.latest(spec.name)
    if latest is None:
        return spec.resources
    if latest.id in facts.resized:
        return facts.resized[latest.id]
    told = (*facts.pod.status.container_statuses, *facts.pod.status.init_container_statuses)
    known = next((s for s in told if s.name == spec.name and s.container_id.endswith(latest.id)), None)
    if known is not None and known.resources is not None:
        return known.resources
    return _read(latest.labels.get(RESOURCES_LABEL, "")) or spec.resources


def written(resources: ResourceRequirements) -> str:
    """What RESOURCES_LABEL says."""
    return json.dumps({"requests": resources.requests, "limits": resources.limits}, separators=(",", ":"))


def _read(label: str) -> ResourceRequirements | None:
    try:
        found = json.loads(label)
        return ResourceRequirements(requests=dict(found["requests"]), limits=dict(found["limits"]))
    except (ValueError, KeyError, TypeError):
        return None


def resize_of(facts: PodFacts) -> Resize:
    """Whether the requested resize can go ahead."""
    changed = [spec for spec in _resizable(facts.pod) if _changed(given(facts, spec), spec.resources)]
    if not changed:
        return Resize()
    latest = {spec.name: facts.latest(spec.name) for spec in changed}
    waiting = tuple(spec for spec in changed if (it := latest[spec.name]) is not None and is_live(it))
    begun = facts.pod.condition(IN_PROGRESS)
    if begun is not None and begun.true and begun.observed_generation == facts.pod.metadata.generation:
        return Resize(waiting=waiting)
    wanted = {name: sum(_request(spec.resources, name) for spec in _resizable(facts.pod)) for name in _RESOURCES}
    before = {name: sum(_request(given(facts, spec), name) for spec in _resizable(facts.pod)) for name in _RESOURCES}
    for name in _RESOURCES:
        if wanted[name] <= before[name] or facts.room is None:
            continue
        whole, used = facts.room.whole[name], facts.room.used[name]
        if wanted[name] > whole:
            text = f"Node didn't have enough capacity: {name}, requested: {wanted[name]}, capacity: {whole}"
            return Resize(INFEASIBLE, text, waiting)
        if wanted[name] > whole - used:
            text = (
                f"Node didn't have enough resource: {name}, requested: {wanted[name]}, used: {used}, capacity: {whole}"
            )
            return Resize(DEFERRED, text, waiting)
    return Resize(waiting=waiting)


def asks(facts: PodFacts) -> bool:
    """Whether the pod asks for a resize."""
    return any(_changed(given(facts, spec), spec.resources) for spec in _resizable(facts.pod))


def allocated(facts: PodFacts, spec: ContainerSpec) -> ResourceRequirements:
    """The resources allocated to a container: its old ones while a resize is refused."""
    return given(facts, spec) if resize_of(facts).reason else spec.resources


def next_step(facts: PodFacts, spec: ContainerSpec, container: Container) -> ResizeContainer | StopContainer | None:
    """The action that resizes a running container, if one is due."""
    resize = resize_of(facts)
    if resize.reason or spec not in resize.waiting or not is_live(container):
        return None
    changed = _changed(given(facts, spec), spec.resources)
    restarts = {policy.resource_name for policy in spec.resize_policy if policy.restart_policy == "RestartContainer"}
    if restarts & changed:
        grace = float(facts.pod.spec.termination_grace_period_seconds)
        return StopContainer(container, spec, grace, f"Container {spec.name} resize requires restart", CHANGED)
    action = ResizeContainer(container, spec)
    failure = facts.failures.get(action.key)
    return action if failure is None or facts.now >= failure.retry_at else None


def conditions(facts: PodFacts) -> dict[str, dict[str, Any]]:
    """The pod conditions for a pending or ongoing resize."""
    resize = resize_of(facts)
    if facts.pod.finished or not (resize.waiting or resize.reason):
        return {}
    told: dict[str, Any] = {"status": "True", "observedGeneration": facts.pod.metadata.generation}
    if resize.reason:
        return {PENDING: {**told, "reason": resize.reason, "message": resize.message}}
    failed = [f.message for key, f in facts.failures.items() if key.startswith("resize/")]
    return {IN_PROGRESS: {**told, "reason": "Error", "message": "; ".join(failed)} if failed else told}


def requests_of(pod: Pod) -> Mapping[str, int]:
    """The larger of a pod's allocated and requested resources; a refused resize does not count."""
    pending = pod.condition(PENDING)
    refused = pending is not None and pending.true
    had = {s.name: s for s in (*pod.status.container_statuses, *pod.status.init_container_statuses)}
    total = dict.fromkeys(_RESOURCES, 0)
    for spec in _resizable(pod):
        status = had.get(spec.name)
        for name in _RESOURCES:
            has = status.allocated_resources.get(name) if status is not None else None
            own = 0 if refused and has is not None else _request(spec.resources, name)
            total[name] += max(own, _amount(name, has))
    return total


def room_beside(pod: Pod, pods: Iterable[Pod], allocatable: Mapping[str, str]) -> Room:
    """The node's allocatable resources and what all other pods use."""
    others = [requests_of(other) for other in pods if other.uid != pod.uid and not other.finished]
    whole = {name: _amount(name, allocatable[name]) for name in _RESOURCES}
    return Room(whole, {name: sum(other[name] for other in others) for name in _RESOURCES})


def _resizable(pod: Pod) -> tuple[ContainerSpec, ...]:
    return (*pod.spec.containers, *(c for c in pod.spec.init_containers if is_sidecar(c)))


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
