"""Keeps all pods together out of what is reserved for the host: the kubelet's `--enforce-node-allocatable=pods`.

The kernel's limit is the capacity less `reserved`. Allocatable lies below that by the eviction threshold, so a pod that
grows slowly is evicted before the kernel kills one. Writes the parent cgroup's limits, and a marker in `data_dir`.
Without `reserved.memory`, the limit follows what the host itself uses, and allocatable stays as it is.
Each round also bounds the pods' processes, and restores the settings of the pods' cgroups that others have reset.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial

from kybern import atomic_file, reasons
from kybern.api import quantity
from kybern.clock import until_tick
from kybern.config.models import NodeConfig
from kybern.config.rules.thresholds import MEMORY
from kybern.findings import Finding, Next
from kybern.formatting import sentence, size
from kybern.problems import FindingSet
from node.agent.nodestatus import machine_info
from node.agent.nodestatus.machine_info import Capacity
from node.agent.nodestatus.status import eviction_margin
from node.findings import on_node, restart_agent, see_log, warning
from node.runtime import process_bounds
from node.runtime.parent_cgroup import DEFAULT_WEIGHT, GroupMemory, ParentGroup
from node.volumes.interface import Blocking

INTERVAL = 10.0
_MIB = 1 << 20
# A smaller limit is a mistake in `reserved`, which must not cost the node all of its pods.
MIN_LIMIT = 128 * _MIB
# The least room to grow that pods keep while they use more than they should.
_MIN_HEADROOM = 128 * _MIB
_MAX_WEIGHT = 10_000
# Without a reserve, the host keeps this much for the files of its programs, or it would read them again and again.
_HOST_CACHE = 80 * _MIB
# It keeps no more than the larger of these. Beyond that, its use may be a cache that gives way, like that of ZFS.
_MAX_HOST_BYTES = 1024 * _MIB
_MAX_HOST_SHARE = 0.1
# A host that grows takes none of this room from the pods: that is for an eviction to settle.
_MIN_ROOM = 32 * _MIB
# The host's use changes all the time, and a new limit may cost a call to systemd.
_TOLERANCE = 16 * _MIB
# A file in `data_dir`: the pods have fitted once. Until then they may be those of a version that had no limit.
_ENFORCED = "allocatable-enforced"


def memory_limit(desired: int, margin: int, group: GroupMemory) -> int:
    """The limit to set now, in bytes. Pure.

    A limit below what is in use would make the kernel kill until the rest fits. So it follows the use downwards.
    """
    if group.used + margin <= desired:
        return desired
    above_use = (group.used + margin + max(_MIN_HEADROOM, group.used // 4)) // _MIB * _MIB
    return max(desired, above_use if group.limit is None else min(above_use, group.limit))


def limit_beside_host(capacity: int, available: int, margin: int, group: GroupMemory) -> int:
    """The limit in bytes without a reserve, while the whole machine has `available` bytes left. Pure.

    Pods reach it only beyond the eviction threshold `margin`, when they grow faster than the agent looks.
    """
    held = group.used + group.kernel
    limit = held + max(_MIN_ROOM, available - min(_HOST_CACHE, margin - _TOLERANCE))
    limit = min(capacity, max(limit, capacity - max(_MAX_HOST_BYTES, int(capacity * _MAX_HOST_SHARE)), MIN_LIMIT))
    return group.limit if group.limit is not None and abs(group.limit - limit) < _TOLERANCE else limit // _MIB * _MIB


def cpu_weight(capacity_milli: int, reserved_milli: int) -> int:
    """The weight that leaves `system.slice` the reserved share of busy processors. Pure."""
    if reserved_milli <= 0:
        return DEFAULT_WEIGHT
    return max(1, min(_MAX_WEIGHT, DEFAULT_WEIGHT * (capacity_milli - reserved_milli) // reserved_milli))


class AllocatableEnforcer:
    """Does nothing until it has a `group`. `pods_have_limits` says whether a pod here has a limit of memory."""

    def __init__(
        self, config: NodeConfig, capacity: Capacity, blocking: Blocking, pods_have_limits: Callable[[], bool]
    ) -> None:
        self.group: ParentGroup | None = None
        self._node = config.name
        self._marker = config.data_dir / _ENFORCED
        self._blocking = blocking
        self._pods_have_limits = pods_have_limits
        self._capacity = capacity.memory_bytes
        self._reserved = quantity.whole(config.reserved.get("memory"))
        self._desired = (self._capacity - self._reserved) // _MIB * _MIB
        self._margin = eviction_margin(config, MEMORY, self._capacity)
        # An owner who has set a reserve, or has switched evictions off, has decided.
        self._follows_host = "memory" not in config.reserved and self._margin > 0
        self._weight = cpu_weight(capacity.cpu_milli, quantity.milli(config.reserved.get("cpu")))
        self._enforced = self._marker.exists()
        self._limit: int | None = None
        # Whether the weight or the limit of swap was wrong at the end of the last round.
        self._drifted = False
        self._findings = FindingSet()

    def available(self) -> int | None:
        """Bytes of memory that the pods have left; None where nothing bounds them."""
        if self.group is None or self._limit is None or self._desired < MIN_LIMIT:
            return None
        memory = self.group.memory()
        return None if memory is None else max(0, (self._desired if self._enforced else self._limit) - memory.used)

    def process_bound(self) -> int:
        """The limit of processes to give the runtime for a new container; 0 for none."""
        if self.group is None or not self.group.needs_process_limits():
            return 0
        return process_bounds.container_bound(machine_info.process_ids()[1])

    async def run(self) -> None:
        """Keep the limits until cancelled; they stay in force."""
        while self.group is not None:
            await asyncio.sleep(until_tick(INTERVAL))
            await self.sync()

    async def sync(self) -> None:
        """Set the limits if they differ. A failure is a finding."""
        if self.group is None:
            return
        refusal = ""
        try:
            finding = await self._enforce(self.group)
        except OSError as error:
            refusal = sentence(str(error))
            finding = self._not_kept(f"the cgroup {self.group.name} takes no limit: {refusal}", see_log())
        self._findings.replace([*filter(None, [finding]), *await self._repair(self.group, refusal)])

    async def _repair(self, group: ParentGroup, refusal: str) -> list[Finding]:
        """Restore the other settings, and report any that does not hold. `refusal` is why the limits were not set."""
        try:
            if group.holds_agent():
                return []
            await self._blocking(partial(_restore, group))
            # systemd writes the kernel's files a moment after it has answered, so one round does not tell.
            before, self._drifted = self._drifted, group.has_memory_controller() and group.has_drifted(self._weight)
        except OSError as error:
            cause = (
                f"The cgroup {group.name} refuses a setting: {sentence(str(error))}. Pods may miss their preStop hooks "
                "at a shutdown, start processes without a bound, or lose single ones when they run out of memory."
            )
            return [warning(reasons.CGROUP_SETTING_REFUSED, cause, see_log())]
        if not (before and self._drifted):
            return []
        cause = (
            f"The cgroup {group.name} does not keep its limit of swap or its CPU weight: "
            f"{refusal or 'another program changes it, or the kernel refuses it'}. Pods may swap, or slow the host."
        )
        return [warning(reasons.CGROUP_SETTING_REFUSED, cause, see_log())]

    async def _enforce(self, group: ParentGroup) -> Finding | None:
        if self._limit is None and not group.has_memory_controller():
            cause = "The node's kernel has no memory cgroup, so neither the limits of pods nor `reserved` hold."
            step = on_node("add cgroup_enable=memory to the kernel's command line, and reboot", "cat /proc/cmdline")
            return (
                warning(reasons.MEMORY_LIMITS_IGNORED, cause, step)
                if self._reserved or self._pods_have_limits()
                else None
            )
        if self._limit is None and group.holds_agent():
            step = restart_agent("set runtime.cgroup_parent in node.yaml to a group for pods alone")
            return self._not_kept(f"the cgroup {group.name} holds the agent too", step)
        memory = group.memory() or GroupMemory(0, self._limit)
        usable = self._desired >= MIN_LIMIT
        limit = memory_limit(self._desired, self._margin, memory) if usable else self._capacity // _MIB * _MIB
        fits = limit == self._desired
        if usable and fits and self._follows_host:
            limit = limit_beside_host(limit, machine_info.meminfo()["MemAvailable"], self._margin, memory)
        if limit != self._limit or limit != memory.limit or group.has_drifted(self._weight):
            await self._blocking(partial(group.limit, limit, self._weight))
            self._limit = limit
        if not usable:
            cause = (
                f"The node reserves {size(self._reserved)} of its {size(self._capacity)} of memory. That leaves pods "
                f"less than {size(MIN_LIMIT)}, so they are not held to it."
            )
            return warning(reasons.RESERVED_TOO_LARGE, cause, restart_agent("lower reserved.memory in node.yaml"))
        if not self._enforced and fits:
            self._enforced = True
            with contextlib.suppress(OSError):
                await self._blocking(partial(atomic_file.write, self._marker, b""))
        return None if self._enforced else self._overdrawn()

    def _overdrawn(self) -> Finding | None:
        allocatable = size(max(0, self._desired - self._margin))
        cause = (
            f"The node's pods use more than its {allocatable} of allocatable memory. They can keep it, but not grow."
        )
        step = Next("Move a pod, or lower reserved.memory in node.yaml", f"kubectl describe node {self._node}")
        return warning(reasons.PODS_OVER_ALLOCATABLE, cause, step) if self._reserved else None

    def _not_kept(self, why: str, step: Next) -> Finding | None:
        cause = f"Pods can use the memory that the node reserves for itself, because {why}."
        return warning(reasons.RESERVED_NOT_ENFORCED, cause, step) if self._reserved else None


def _restore(group: ParentGroup) -> None:
    try:
        group.repair()
    finally:
        process_bounds.enforce(group, machine_info.process_ids()[1])
