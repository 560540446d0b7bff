"""A control group for a whole pod, which bounds the sum of its containers. Only pods with `spec.resources` get one.

The runtime creates the group as the parent of the sandbox's. Its limits and its removal are left to us: through the
kernel's files, or through systemd where the group is a slice, since systemd would overwrite the files.

With cgroup v2, the group competes with other pods' containers, whose CPU shares the runtime turns into weights. No
runtime says by which formula, so it is read from the weight that a container has got.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Callable
from pathlib import Path

from kybern import command
from node.runtime.interface import ContainerConfig, ContainerResources, ContainerRuntimeError
from node.runtime.stats import cgroups
from node.runtime.stats.cgroups import CGROUPS, PROC

log = logging.getLogger(__name__)

_SLICE = ".slice"
_SYSTEMD = Path("/run/systemd/system")
_PERIOD_US = 100_000


def default_parent(*, systemd: bool) -> str:
    """The parent of pods' groups where the configuration names none."""
    return "kybern.slice" if systemd else "/kybern"


def name_of(parent: str, uid: str) -> str:
    """A pod's group. In the name of a slice, each dash is a level."""
    if parent.endswith(_SLICE):
        return f"{parent.removesuffix(_SLICE)}-pod{uid.replace('-', '_')}{_SLICE}"
    return f"{parent}/pod{uid}"


def linear_weight(shares: int) -> int:
    """The weight that runc gives before 1.3.2: shares from 2 to 262,144 become weights from 1 to 10,000. Pure."""
    return 1 + max(0, shares - 2) * 9999 // 262_142


def quadratic_weight(shares: int) -> int:
    """The weight that later versions give, and crun: the ends are the same, and 1,024 shares become 100. Pure."""
    bits = math.log2(max(2, shares))
    return min(10_000, math.ceil(10 ** ((bits - 1) * (bits + 126) / 612)))


class PodGroups:
    """The groups of one runtime's pods."""

    def __init__(self, root: Path = CGROUPS, proc: Path = PROC) -> None:
        self._root, self._proc = root, proc
        self._weight_of: Callable[[int], int] = linear_weight
        # For each container that has not started: its own shares, its pod's group, and that group's limits.
        self._unstarted: dict[str, tuple[int, str, ContainerResources]] = {}

    def limit(self, group: str, limits: ContainerResources) -> None:
        """Set the limits of a group that exists. Blocks.

        Raises:
            ContainerRuntimeError: when the kernel or systemd refuses.
        """
        weight = self._weight_of(limits.cpu_shares)
        try:
            if group.endswith(_SLICE):
                _systemctl("set-property", "--runtime", group, *_properties(limits, weight))
                return
            unified = (self._root / "cgroup.controllers").exists()
            for (hierarchy, name), value in _files(limits, weight, unified=unified).items():
                (self._root / hierarchy / group.lstrip("/") / name).write_text(value)
        except OSError as error:
            text = f"cannot apply the pod's resources to its control group: {error}"
            raise ContainerRuntimeError(text, reason="CreateContainerError") from error

    def created(self, container_id: str, group: str, config: ContainerConfig) -> None:
        """Note a container in a pod's group, until it starts or is removed."""
        if config.pod_limits is not None:
            self._unstarted[container_id] = (config.limits.cpu_shares, group, config.pod_limits)

    def removed(self, container_id: str) -> None:
        """Forget a container."""
        self._unstarted.pop(container_id, None)

    async def started(self, container_id: str, pid: int) -> None:
        """Weigh a container's pod by the formula that the runtime has used for the container."""
        if (noted := self._unstarted.pop(container_id, None)) is None:
            return
        shares, group, limits = noted
        given = cgroups.cpu_weight(pid, container_id, root=self._root, proc=self._proc)
        # Without a request, both formulas give the same. A container that has ended tells nothing either.
        if given is not None and (linear := linear_weight(shares)) != quadratic_weight(shares):
            self._weight_of = linear_weight if given == linear else quadratic_weight
        try:
            await asyncio.to_thread(self.limit, group, limits)
        except ContainerRuntimeError as error:
            # The container runs, within the limits that were set before it was created.
            log.warning("cannot correct a pod's CPU weight", extra={"data": {"group": group, "error": str(error)}})


def remove(group: str, root: Path = CGROUPS) -> None:
    """Remove the group of a pod that has no sandbox left. An empty group that stays does no harm."""
    if group.endswith(_SLICE):
        with contextlib.suppress(OSError):
            _systemctl("stop", group)
            _systemctl("revert", "--no-reload", group)
        return
    for hierarchy in (root, *root.iterdir()):
        with contextlib.suppress(OSError):
            (hierarchy / group.lstrip("/")).rmdir()


def remove_default_parent(root: Path = CGROUPS) -> None:
    """Remove the group above all pods with its limits, once they are gone."""
    remove(default_parent(systemd=False), root)
    if _SYSTEMD.is_dir():
        remove(default_parent(systemd=True), root)


def _properties(limits: ContainerResources, weight: int) -> list[str]:
    """The limits as properties of a systemd slice. Pure."""
    # Whole percents, rounded up: a container's quota must fit into its parent's.
    quota = f"{-(-limits.cpu_quota_us * 100 // _PERIOD_US)}%" if limits.cpu_quota_us else ""
    return [f"CPUWeight={weight}", f"CPUQuota={quota}", f"MemoryMax={limits.memory_bytes or 'infinity'}"]


def _files(limits: ContainerResources, weight: int, *, unified: bool) -> dict[tuple[str, str], str]:
    if unified:
        return {
            ("", "cpu.weight"): str(weight),
            ("", "cpu.max"): f"{limits.cpu_quota_us or 'max'} {_PERIOD_US}",
            ("", "memory.max"): str(limits.memory_bytes or "max"),
        }
    return {
        ("cpu", "cpu.shares"): str(limits.cpu_shares),
        ("cpu", "cpu.cfs_quota_us"): str(limits.cpu_quota_us or -1),
        ("memory", "memory.limit_in_bytes"): str(limits.memory_bytes or -1),
    }


def _systemctl(*arguments: str) -> None:
    command.run(["systemctl", *arguments], timeout=30)
