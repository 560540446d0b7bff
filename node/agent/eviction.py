"""Evicts pods when the node runs out of memory or disk, or when a pod exceeds its storage limit.

Order and messages follow the kubelet: first pods that use more than they requested, then by priority, then by how far
they exceed their request. Only one pod is evicted at a time, since that may be enough. Critical pods are spared.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from kybern.api import quantity
from kybern.api.types import Pod
from kybern.config.thresholds import IMAGE_DISK, MEMORY, NODE_DISK, Threshold
from node.agent.model import CRITICAL, Eviction
from node.runtime.interface import RuntimeFailure

log = logging.getLogger(__name__)

INTERVAL = 10.0
# What a pod that is in the way gets.
GRACE = 1.0
# Memory and disk come back a while after the end.
PATIENCE = 30.0

RESOURCES = {MEMORY: "memory", NODE_DISK: "ephemeral-storage", IMAGE_DISK: "ephemeral-storage"}


@dataclass(frozen=True, slots=True)
class Available:
    """Bytes that are left, of how many."""

    free: int
    total: int


@dataclass(frozen=True, slots=True)
class Use:
    """What a pod uses, in bytes, by container; `volumes`: its emptyDirs on disk, by name."""

    pod: Pod
    containers: Mapping[str, int]
    volumes: Mapping[str, int]

    @property
    def total(self) -> int:
        """All of it."""
        return sum(self.containers.values()) + sum(self.volumes.values())


def short_of(available: Mapping[str, Available], thresholds: Mapping[str, Threshold]) -> Threshold | None:
    """The first threshold that is met; memory comes before disks."""
    for signal in (MEMORY, NODE_DISK, IMAGE_DISK):
        found, threshold = available.get(signal), thresholds.get(signal)
        if found is not None and threshold is not None and found.free < threshold.least(found.total):
            return threshold
    return None


def ranked(uses: Iterable[Use], resource: str) -> list[Use]:
    """The pods in eviction order."""

    def rank(use: Use) -> tuple[bool, int, int]:
        above = use.total - requested(use.pod, resource)
        return above <= 0, use.pod.spec.priority, -above

    return sorted(uses, key=rank)


def requested(pod: Pod, resource: str) -> int:
    """What a pod has asked for, in bytes."""
    if pod.spec.resources is not None and resource in pod.spec.resources.requests:
        return quantity.whole(pod.spec.resources.requests[resource])
    return sum(quantity.whole(c.resources.requests.get(resource)) for c in pod.spec.containers)


def node_message(use: Use, threshold: Threshold, free: int) -> str:
    """Why a pod has to go for the node's sake."""
    resource = RESOURCES[threshold.signal]
    text = f"The node was low on resource: {resource}. "
    text += f"Threshold quantity: {threshold.text}, available: {free // 1024}Ki. "
    for spec in use.pod.spec.containers:
        used, asked = use.containers.get(spec.name, 0), spec.resources.requests.get(resource, 0)
        if used > quantity.whole(asked):
            text += f"Container {spec.name} was using {used // 1024}Ki, request is {asked}, "
            text += f"has larger consumption of {resource}. "
    return text


def storage_message(use: Use) -> str:
    """Which of its own limits of disk space a pod exceeds; empty when it keeps to them."""
    for volume in use.pod.spec.volumes:
        limit = volume.empty_dir.size_limit if volume.empty_dir is not None and not volume.empty_dir.medium else None
        if limit is not None and use.volumes.get(volume.name, 0) > quantity.whole(limit) > 0:
            return f'Usage of EmptyDir volume "{volume.name}" exceeds the limit "{limit}". '
    for spec in use.pod.spec.containers:
        most = spec.resources.limits.get("ephemeral-storage")
        if most is not None and use.containers.get(spec.name, 0) > quantity.whole(most):
            return f'Container {spec.name} exceeded its local ephemeral storage limit "{most}". '
    limits = [spec.resources.limits.get("ephemeral-storage") for spec in use.pod.spec.containers]
    whole = sum(quantity.whole(limit) for limit in limits)
    if limits and None not in limits and use.total > whole:
        shown = limits[0] if len(limits) == 1 else whole
        return f"Pod ephemeral local storage usage exceeds the total limit of containers {shown}. "
    return ""


def limits_storage(pod: Pod) -> bool:
    """Whether a pod has limits of disk space: measuring costs a walk through its files."""
    volumes = (v.empty_dir for v in pod.spec.volumes if v.empty_dir is not None and not v.empty_dir.medium)
    return any(v.size_limit is not None for v in volumes) or any(
        "ephemeral-storage" in c.resources.limits for c in pod.spec.containers
    )


class Measure(Protocol):
    """What `Evictions` asks the node."""

    async def available(self) -> Mapping[str, Available]:
        """What is left, by signal."""
        ...

    async def memory(self, pods: Sequence[Pod]) -> Sequence[Use]:
        """Working sets of pods."""
        ...

    async def disk(self, pods: Sequence[Pod]) -> Sequence[Use]:
        """Layers, logs and emptyDirs of pods."""
        ...


# Ends a pod for the reason given.
Evict = Callable[[Pod, Eviction], None]


class Evictions:
    """`run` looks every ten seconds. `reclaim` frees disk space that no pod needs."""

    def __init__(
        self,
        thresholds: Mapping[str, Threshold],
        measure: Measure,
        pods: Callable[[], Iterator[Pod]],
        evict: Evict,
        reclaim: Callable[[], Awaitable[None]],
    ) -> None:
        self._thresholds = thresholds
        self._measure = measure
        self._pods = pods
        self._evict = evict
        self._reclaim = reclaim

    async def run(self) -> None:
        """Look until cancelled."""
        while True:
            wait = INTERVAL
            try:
                if await self.check():
                    wait = PATIENCE
            except RuntimeFailure as failure:
                log.info("cannot measure the pods' usage: %s", failure)
            except OSError as error:
                log.warning("cannot measure the node's free resources: %s", error)
            await asyncio.sleep(wait)

    async def check(self) -> bool:
        """Look once; returns whether a pod has to go for the node's sake."""
        for use in await self._measure.disk([pod for pod in self._pods() if limits_storage(pod)]):
            if message := storage_message(use):
                self._evict(use.pod, Eviction("Evicted", message, GRACE))
        threshold = short_of(await self._measure.available(), self._thresholds)
        if threshold is None:
            return False
        if threshold.signal != MEMORY:
            await self._reclaim()
            threshold = short_of(await self._measure.available(), self._thresholds)
            if threshold is None:
                return False
        measure = self._measure.memory if threshold.signal == MEMORY else self._measure.disk
        uses = ranked(
            await measure([p for p in self._pods() if p.spec.priority < CRITICAL]), RESOURCES[threshold.signal]
        )
        log.warning("the node is low on %s: %d pods could be evicted", RESOURCES[threshold.signal], len(uses))
        if not uses:
            return False
        free = (await self._measure.available())[threshold.signal].free
        self._evict(uses[0].pod, Eviction("Evicted", node_message(uses[0], threshold, free), GRACE))
        return True
