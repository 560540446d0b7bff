"""Evicts pods when the node runs out of memory, disk space, inodes or process ids, or when a pod exceeds its limit.

Order and messages follow the kubelet: first pods that use more than they requested, then by priority, then by how far
they exceed their request. Only one pod is evicted at a time, since that may be enough. Critical pods are spared.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from kybern import reasons
from kybern.api import quantity
from kybern.api.helpers.pods.pod_requests import total_requests
from kybern.api.types import Pod
from kybern.clock import until_tick
from kybern.config.rules.thresholds import (
    IMAGE_DISK,
    IMAGE_INODES,
    MEMORY,
    NODE_DISK,
    NODE_INODES,
    PIDS,
    SIGNALS,
    Threshold,
)
from kybern.problems import problems
from node.agent.state.model import EVICTED, SYSTEM_CRITICAL_PRIORITY, Eviction, is_sidecar
from node.findings import see_log, warning
from node.runtime.interface import ContainerRuntimeError

log = logging.getLogger(__name__)

INTERVAL = 10.0
# The grace period of a pod that is evicted or preempted.
GRACE_SECONDS = 1.0
# Memory and disk come back when an evicted pod is cleaned up. One that hangs does not hold up the next for longer.
POD_CLEANUP_WAIT = 30.0
_POD_CLEANUP_POLL = 1.0
# A condition stays this long after an eviction, so that the pod's replacement goes to another node.
PRESSURE_TRANSITION_PERIOD = 30.0

RESOURCES = {MEMORY: "memory", NODE_DISK: "ephemeral-storage", IMAGE_DISK: "ephemeral-storage"}
RESOURCES |= {NODE_INODES: "inodes", IMAGE_INODES: "inodes", PIDS: "pids"}


@dataclass(frozen=True, slots=True)
class SignalObservation:
    """Bytes, inodes or process ids that are left, of how many."""

    free: int
    total: int


@dataclass(frozen=True, slots=True)
class PodUsage:
    """What a pod uses of one resource, by container; `volumes`: its emptyDirs on disk, by name."""

    pod: Pod
    containers: Mapping[str, int]
    volumes: Mapping[str, int]
    # Its copies of images, for image volumes. They take the node's disk, but count against none of the pod's limits.
    images: int = 0
    # Whether its files were not all counted, so that it may use any amount.
    incomplete: bool = False
    # Why they never will be.
    unmeasurable: str = ""
    # The part of `containers` that is their logs.
    logs: Mapping[str, int] = field(default_factory=dict)

    @property
    def total(self) -> int:
        """All of it."""
        return sum(self.containers.values()) + sum(self.volumes.values())


def threshold_met(available: Mapping[str, SignalObservation], thresholds: Mapping[str, Threshold]) -> Threshold | None:
    """The first threshold that is met; memory comes before disks."""
    return next(_thresholds_met(available, thresholds), None)


def _thresholds_met(
    available: Mapping[str, SignalObservation], thresholds: Mapping[str, Threshold]
) -> Iterator[Threshold]:
    for signal in SIGNALS:
        observation, threshold = available.get(signal), thresholds.get(signal)
        if observation is not None and threshold is not None and observation.free < threshold.least(observation.total):
            yield threshold


def rank_for_eviction(usages: Iterable[PodUsage], resource: str) -> list[PodUsage]:
    """The pods in eviction order."""

    def rank(usage: PodUsage) -> tuple[bool, int, bool, int]:
        above = usage.total + usage.images - total_requests(usage.pod).get(resource, 0)
        # Nobody can request inodes or process ids, so only priority and usage count for them.
        within = above <= 0 and resource not in ("inodes", "pids") and not usage.incomplete
        return within, usage.pod.spec.priority, not usage.incomplete, -above

    return sorted(usages, key=rank)


def node_message(usage: PodUsage, threshold: Threshold, free: int) -> str:
    """Why a pod has to go for the node's sake."""
    resource = RESOURCES[threshold.signal]
    text = f"The node was low on resource: {resource}. "
    if resource in ("inodes", "pids"):
        return text + f"Threshold quantity: {threshold.text}, available: {free}. "
    text += f"Threshold quantity: {threshold.text}, available: {free // 1024}Ki. "
    for spec in (*usage.pod.spec.containers, *usage.pod.spec.init_containers):
        used, request = usage.containers.get(spec.name, 0), spec.resources.requests.get(resource, 0)
        if used > quantity.whole(request):
            text += f"Container {spec.name} was using {used // 1024}Ki, request is {request}, "
            text += f"has larger consumption of {resource}. "
    return text


def storage_message(usage: PodUsage) -> str:
    """Which of its own limits of disk space a pod exceeds; empty when it keeps to them."""
    if usage.unmeasurable:
        return f"The pod's ephemeral local storage usage cannot be measured: {usage.unmeasurable}. "
    for volume in usage.pod.spec.volumes:
        limit = volume.empty_dir.size_limit if volume.empty_dir is not None and not volume.empty_dir.medium else None
        if limit is not None and usage.volumes.get(volume.name, 0) > quantity.whole(limit) > 0:
            return f'Usage of EmptyDir volume "{volume.name}" exceeds the limit "{limit}". '
    limits = _storage_limits(usage.pod)
    for name, own in limits.items():
        if usage.containers.get(name, 0) > quantity.whole(own) > 0:
            return f'Container {name} exceeded its local ephemeral storage limit "{own}". '
    # As on a kubelet, a container without a limit adds nothing to the pod's.
    first = {spec.name for spec in usage.pod.spec.init_containers if not is_sidecar(spec)}
    together = sum(quantity.whole(limit) for name, limit in limits.items() if name not in first)
    whole = max([together, *(quantity.whole(limits.get(name)) for name in first)])
    if usage.total > whole > 0:
        binary = whole % 1024 == 0 and any(str(limit).endswith("i") for limit in limits.values())
        shown = quantity.canonical(f"{whole // 1024}Ki" if binary else whole)
        return f"Pod ephemeral local storage usage exceeds the total limit of containers {shown}. "
    return ""


def _storage_limits(pod: Pod) -> dict[str, str | int | float]:
    limits = {
        c.name: c.resources.limits.get("ephemeral-storage") for c in (*pod.spec.init_containers, *pod.spec.containers)
    }
    return {name: limit for name, limit in limits.items() if limit is not None}


def has_storage_limits(pod: Pod) -> bool:
    """Whether a pod has limits of disk space: measuring costs a walk through its files."""
    volumes = (v.empty_dir for v in pod.spec.volumes if v.empty_dir is not None and not v.empty_dir.medium)
    return any(v.size_limit is not None for v in volumes) or bool(_storage_limits(pod))


class StatsProvider(Protocol):
    """What `EvictionManager` asks the node."""

    async def available(self) -> Mapping[str, SignalObservation]:
        """What is left, by signal."""
        ...

    async def memory(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        """Working sets of pods."""
        ...

    async def disk(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        """Layers, logs and emptyDirs of pods."""
        ...

    async def inodes(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        """Files in the layers and emptyDirs of pods."""
        ...

    async def pids(self, pods: Sequence[Pod]) -> Sequence[PodUsage]:
        """Processes and threads of pods."""
        ...


# Ends a pod for the reason given.
Evict = Callable[[Pod, Eviction], None]


class EvictionManager:
    """`run` looks every ten seconds. `reclaim` frees disk space that no pod needs."""

    def __init__(
        self,
        thresholds: Mapping[str, Threshold],
        measure: StatsProvider,
        pods: Callable[[], Iterator[Pod]],
        evict: Evict,
        reclaim: Callable[[], Awaitable[None]],
        cleaned_up: Callable[[Pod], bool],
    ) -> None:
        self._thresholds = thresholds
        self._measure = measure
        self._pods = pods
        self._evict = evict
        self._reclaim = reclaim
        self._cleaned_up = cleaned_up
        self._held_until = 0.0
        # The signals that are below their thresholds, or were at a recent eviction.
        self.low: frozenset[str] = frozenset()
        self.on_change: Callable[[], None] = lambda: None

    async def run(self) -> None:
        """Look until cancelled. Walking a pod's files may take long, so the node's pressure does not wait for it."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._repeat(self._check_limits), name="storage limits")
            tasks.create_task(self._repeat(self.check), name="node pressure")

    async def _repeat(self, check: Callable[[], Awaitable[Pod | None]]) -> None:
        while True:
            try:
                if evicted := await check():
                    await self._wait_for_cleanup(evicted)
                    continue
            except ContainerRuntimeError as failure:
                log.info("cannot measure the pods' usage: %s", failure)
            except OSError as error:
                log.warning("cannot measure the node's free resources: %s", error)
                cause = f"The node evicts no pods, because it cannot measure what is free: {error}."
                problems().report(
                    warning(reasons.EVICTION_FAILING, cause, see_log()), after=2.5 * INTERVAL, ttl=2 * INTERVAL
                )
            await asyncio.sleep(until_tick(INTERVAL))

    async def _wait_for_cleanup(self, pod: Pod) -> None:
        for _ in range(round(POD_CLEANUP_WAIT / _POD_CLEANUP_POLL)):
            cleaned_up = self._cleaned_up(pod)
            # Also after the end: the kernel frees a little later.
            await asyncio.sleep(_POD_CLEANUP_POLL)
            if cleaned_up:
                return

    async def _check_limits(self) -> None:
        for usage in await self._measure.disk([pod for pod in self._pods() if has_storage_limits(pod)]):
            if message := storage_message(usage):
                self._evict(usage.pod, Eviction(EVICTED, message, GRACE_SECONDS, disruption=False))

    async def check(self) -> Pod | None:
        """Look once; returns the pod that has to go for the node's sake."""
        threshold = await self._observe()
        if threshold is not None and threshold.signal not in (MEMORY, PIDS):
            await self._reclaim()
            threshold = await self._observe()
        if threshold is None:
            return None
        stats = self._measure
        measures = {"memory": stats.memory, "ephemeral-storage": stats.disk, "inodes": stats.inodes, "pids": stats.pids}
        measure = measures[RESOURCES[threshold.signal]]
        usages = rank_for_eviction(
            await measure([p for p in self._pods() if p.spec.priority < SYSTEM_CRITICAL_PRIORITY]),
            RESOURCES[threshold.signal],
        )
        log.warning("the node is low on %s: %d pods could be evicted", RESOURCES[threshold.signal], len(usages))
        if not usages:
            return None
        free = (await self._measure.available())[threshold.signal].free
        self._evict(usages[0].pod, Eviction(EVICTED, node_message(usages[0], threshold, free), GRACE_SECONDS))
        self._held_until = asyncio.get_running_loop().time() + PRESSURE_TRANSITION_PERIOD
        return usages[0].pod

    async def _observe(self) -> Threshold | None:
        available = await self._measure.available()
        low = frozenset(threshold.signal for threshold in _thresholds_met(available, self._thresholds))
        if asyncio.get_running_loop().time() < self._held_until:
            low |= self.low
        if low != self.low:
            self.low = low
            self.on_change()
        return threshold_met(available, self._thresholds)
