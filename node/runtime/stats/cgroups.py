"""What a process's control group uses, from the kernel's files: some microseconds, where the engine takes a second.

Both versions of control groups, also side by side. The group is found through /proc/PID/cgroup, so that no naming
scheme of a runtime need be known.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from pathlib import Path

from node.runtime.interface import UsageDetails

CGROUPS = Path("/sys/fs/cgroup")
PROC = Path("/proc")


def groups(text: str) -> dict[str, str]:
    """Parse /proc/PID/cgroup into paths by controller; version 2 has the empty name."""
    paths = {}
    for line in text.splitlines():
        _, _, rest = line.partition(":")
        controllers, _, path = rest.partition(":")
        for controller in controllers.split(","):
            paths[controller] = path
    return paths


def usage(pid: int, container_id: str, *, root: Path = CGROUPS, proc: Path = PROC) -> tuple[int, int] | None:
    """CPU time in nanoseconds and working set in bytes of the container whose main process has that PID.

    None if the files cannot be read or the pid has been reused.
    """
    try:
        membership = read_file(f"{proc}/{pid}/cgroup")
        if container_id not in membership:
            return None
        group = _group(membership, root)
        split = read_file(f"{group.memory}/memory.stat")
        if group.version == 1:
            cpu, inactive = int(read_file(f"{group.cpuacct}/cpuacct.usage")), _field(split, "total_inactive_file")
        else:
            cpu = _field(read_file(f"{group.cpu}/cpu.stat"), "usage_usec") * 1000
            inactive = _field(split, "inactive_file")
        return cpu, max(0, group.memory_bytes() - inactive)
    except (OSError, KeyError, ValueError):
        return None


def details(pid: int, *, root: Path = CGROUPS, proc: Path = PROC) -> UsageDetails | None:
    """More about the container whose main process has that PID; None when the files do not tell."""
    try:
        group = _group(read_file(f"{proc}/{pid}/cgroup"), root)
        split = read_file(f"{group.memory}/memory.stat")
        quota = read_file(f"{group.cpu}/cpu.stat") if group.cpu else ""
        return UsageDetails(
            group.memory_bytes(),
            _field(split, "total_rss" if group.version == 1 else "anon"),
            _field(split, "total_cache" if group.version == 1 else "file"),
            _field(quota, "nr_periods"),
            _field(quota, "nr_throttled"),
            _field(quota, "throttled_time") or _field(quota, "throttled_usec") * 1000,
        )
    except (OSError, KeyError, ValueError):
        return None


def set_oom_group(pid: int, container_id: str, *, root: Path = CGROUPS, proc: Path = PROC) -> None:
    """With cgroup v2, have the kernel kill all of a container's processes when it kills one for lack of memory.

    Kubelets do so, since a server that has lost a worker often hangs. Docker has no setting for it. Nothing happens
    to a container that has ended.
    """
    with contextlib.suppress(OSError, KeyError):
        membership = read_file(f"{proc}/{pid}/cgroup")
        if container_id in membership and (group := _group(membership, root)).version == 2:
            Path(group.memory, "memory.oom.group").write_text("1")


def cpu_weight(pid: int, container_id: str, *, root: Path = CGROUPS, proc: Path = PROC) -> int | None:
    """The CPU weight of a container with cgroup v2; None if the files cannot be read or the pid has been reused."""
    try:
        membership = read_file(f"{proc}/{pid}/cgroup")
        return int(read_file(f"{_group(membership, root).cpu}/cpu.weight")) if container_id in membership else None
    except (OSError, KeyError, ValueError):
        return None


@dataclass(frozen=True, slots=True)
class _Group:
    """The folders of a control group by controller; empty for one that is not mounted."""

    version: int
    memory: str
    cpu: str
    cpuacct: str

    def memory_bytes(self) -> int:
        return int(read_file(f"{self.memory}/memory.{'usage_in_bytes' if self.version == 1 else 'current'}"))


# Every master asks four times a minute, and a container never changes its group.
@lru_cache(maxsize=256)
def _group(membership: str, root: Path) -> _Group:
    paths = groups(membership)
    if "memory" in paths:
        return _Group(1, *(folder_of(root, name, paths.get(name)) for name in ("memory", "cpu", "cpuacct")))
    for base in (root, root / "unified"):
        folder = base / paths[""].lstrip("/")
        if (folder / "memory.current").exists():
            return _Group(2, str(folder), str(folder), "")
    raise FileNotFoundError(paths[""])


def folder_of(root: Path, controller: str, path: str | None) -> str:
    """Where the group is: controllers that are mounted together have a common folder."""
    if path is None:
        return ""
    places = (root / name / path.lstrip("/") for name in (controller, "cpu,cpuacct", "cpuacct,cpu"))
    return next((str(place) for place in places if place.is_dir()), "")


def read_file(path: str) -> str:
    """A small file of the kernel, without the cost of a file object."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return os.read(descriptor, 16384).decode()
    finally:
        os.close(descriptor)


def _field(text: str, name: str) -> int:
    """A value from a file of `name number` lines; 0 if it is missing."""
    return int(f"\n{text}".partition(f"\n{name} ")[2].partition("\n")[0] or 0)


def host_usage(*, ticks_per_second: int, proc: Path = PROC) -> tuple[int, int]:
    """CPU time in nanoseconds that all of this host's CPUs have spent working, and bytes of memory in use.

    Raises:
        OSError: when /proc cannot be read.
    """
    # user nice system idle iowait irq softirq steal; guest time is part of user's.
    fields = [int(field) for field in (proc / "stat").read_text().split("\n", 1)[0].split()[1:9]]
    busy = sum(fields) - fields[3] - fields[4]
    memory = {}
    for line in (proc / "meminfo").read_text().splitlines():
        name, _, rest = line.partition(":")
        memory[name] = int(rest.split()[0]) * 1024
    return busy * 1_000_000_000 // ticks_per_second, memory["MemTotal"] - memory["MemAvailable"]


def host_memory(*, proc: Path = PROC) -> int:
    """Bytes of memory that this host has.

    Raises:
        OSError: when /proc cannot be read.
    """
    return int((proc / "meminfo").read_text().partition("MemTotal:")[2].split()[0]) * 1024


def host_memory_details(*, proc: Path = PROC) -> tuple[int, int]:
    """Bytes of memory in use on this host, with the page cache, and the anonymous ones among them.

    Raises:
        OSError: when /proc cannot be read.
    """
    text = (proc / "meminfo").read_text()
    total, free, anonymous = (
        int(text.partition(f"{name}:")[2].split()[0]) * 1024 for name in ("MemTotal", "MemFree", "AnonPages")
    )
    return total - free, anonymous


def host_started(*, proc: Path = PROC) -> datetime:
    """When this host was started.

    Raises:
        OSError: when /proc cannot be read.
    """
    lines = (proc / "stat").read_text().splitlines()
    return datetime.fromtimestamp(next(int(line.split()[1]) for line in lines if line.startswith("btime ")), UTC)
