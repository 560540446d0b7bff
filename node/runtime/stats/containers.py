"""What running containers use, read from the kernel's files. Asking the runtime would wake a process per container."""

from __future__ import annotations

from collections.abc import Iterable

from node.runtime.interface import Container, ContainerUsage
from node.runtime.stats import cgroups, network


def from_kernel(running: Iterable[tuple[Container, int]]) -> dict[str, ContainerUsage]:
    """Usage by container id, given each container's main process. Those that the files do not show are left out."""
    usages = {}
    for container, pid in running:
        if (figures := cgroups.usage(pid, container.id)) is not None:
            usages[container.id] = usage_of(container, pid, *figures)
    return usages


def usage_of(container: Container, pid: int, cpu_nanoseconds: int, working_set: int) -> ContainerUsage:
    """The two main figures, completed with whatever else the kernel shows for the process."""
    return ContainerUsage(
        container.id,
        container.pod,
        container.name,
        cpu_nanoseconds,
        working_set,
        container.started_at,
        container.image,
        cgroups.details(pid),
        network.of_process(pid),
        pid,
    )
