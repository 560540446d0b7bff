"""The default bounds on processes and threads, for one container and for all pods. Reads and writes `pids.max`.

Both are shares of what the kernel allows, which it scales to the machine's memory. Only a group without a limit gets
one, so a limit from a pod, from systemd or from the machine's owner stands.
"""

from __future__ import annotations

import errno
from dataclasses import dataclass, replace
from pathlib import Path

from node.runtime.interface import ContainerConfig, ProcessLimits
from node.runtime.parent_cgroup import ParentGroup
from node.runtime.stats.cgroups import read_file

# One user id may have half (RLIMIT_NPROC), and a container may run with the id of somebody who logs in.
_CONTAINER_SHARE = 0.4
_PODS_SHARE = 0.9


@dataclass(frozen=True, slots=True)
class Processes:
    """The processes and threads of a group, zombies included. `limit` is None without one."""

    count: int
    limit: int | None


def container_bound(of_kernel: int, count: int = 0) -> int:
    """The bound of a container that has `count` already. One from before an upgrade keeps room to grow. Pure."""
    return max(int(of_kernel * _CONTAINER_SHARE), count + count // 4)


def with_bound(config: ContainerConfig, bound: int) -> ContainerConfig:
    """The configuration with this bound, unless it has its own or `bound` is 0. Pure."""
    limits = config.process_limits or ProcessLimits()
    return config if limits.max_pids or not bound else replace(config, process_limits=replace(limits, max_pids=bound))


def processes_of(folder: str) -> Processes | None:
    """None for a group that is gone, or does not count its processes."""
    try:
        limit = read_file(f"{folder}/pids.max").strip()
        return Processes(int(read_file(f"{folder}/pids.current")), None if limit == "max" else int(limit))
    except OSError:
        return None


def enforce(group: ParentGroup, of_kernel: int) -> None:
    """Bound all pods together, and each container that has started without a bound or has lost it. Blocks.

    Raises:
        OSError: when the kernel or systemd refuses.
    """
    if not of_kernel or (together := processes_of(str(group.folder("pids")))) is None:
        return
    if together.limit is None:
        group.limit_processes(int(of_kernel * _PODS_SHARE))
    for folder in group.containers("pids").values():
        if (processes := processes_of(folder)) is not None and processes.limit is None:
            try:
                Path(folder, "pids.max").write_text(str(min(of_kernel, container_bound(of_kernel, processes.count))))
            except OSError as error:
                # The container has just ended.
                if error.errno not in (errno.ENOENT, errno.ENODEV):
                    raise
