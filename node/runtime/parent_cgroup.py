"""The control group above all pods, the kubelet's `kubepods`. Reads and writes its files, or asks systemd."""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path, PurePosixPath

from kybern import command
from node.runtime import drop_ins
from node.runtime.stats.cgroups import CGROUPS, PROC, groups, read_file

# The CPU weight of a group for which none was set. Version 1 calls it 1024 shares.
DEFAULT_WEIGHT = 100
_SLICE = ".slice"
_CONTAINER_ID = re.compile(r"[0-9a-f]{64}")


@dataclass(frozen=True, slots=True)
class GroupMemory:
    """Bytes. `used` leaves out caches, which the kernel gives back before it kills. `limit` is None without one."""

    used: int
    limit: int | None
    # What the kernel holds for the group beyond that, such as page tables, sockets and locked files.
    kernel: int = 0


def path_of(name: str) -> PurePosixPath:
    """A group's place in a hierarchy. In the name of a slice, each dash is a level. Pure."""
    if not name.endswith(_SLICE):
        return PurePosixPath("/", name)
    words = [word for word in name.removesuffix(_SLICE).split("-") if word]
    return PurePosixPath("/", *(f"{level}{_SLICE}" for level in accumulate(words, lambda a, b: f"{a}-{b}")))


class ParentGroup:
    """`name` is a path or a slice, as the runtime is given it. `runtime` is that runtime's name."""

    def __init__(self, name: str, root: Path = CGROUPS, proc: Path = PROC, *, runtime: str = "") -> None:
        self.name = name
        self._runtime = runtime
        self._root, self._proc = root, proc
        self._path = path_of(name)
        self._unified = (root / "cgroup.controllers").exists()
        # None until it has been tried.
        self._exempt_from_shutdown: bool | None = None

    def has_memory_controller(self) -> bool:
        """Whether the kernel can limit memory at all. Raspberry Pi OS, for one, boots without that."""
        if self._unified:
            return "memory" in (self._root / "cgroup.controllers").read_text().split()
        return (self._root / "memory/memory.limit_in_bytes").exists()

    def needs_process_limits(self) -> bool:
        """Whether the runtime can and should be given a container's limit. systemd has its own (DefaultTasksMax)."""
        if self.name.endswith(_SLICE) or self._runtime not in ("containerd", "docker"):
            return False
        if self._unified:
            return "pids" in (self._root / "cgroup.controllers").read_text().split()
        return (self._root / "pids").is_dir()

    def containers(self, controller: str) -> dict[str, str]:
        """The folders of the groups of containers and sandboxes, by id. Blocks."""
        return dict(_containers_in(str(self.folder(controller))))

    def holds_agent(self) -> bool:
        """Whether this process is in the group, so that a limit would hit the host's own programs."""
        own = groups((self._proc / "self/cgroup").read_text()).get("" if self._unified else "memory", "/")
        return PurePosixPath(own).is_relative_to(self._path)

    def memory(self) -> GroupMemory | None:
        """What the group uses and may use; None while it does not exist, as a slice without pods."""
        folder = self.folder("memory")
        try:
            limit = (folder / ("memory.max" if self._unified else "memory.limit_in_bytes")).read_text().strip()
            split = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
        except FileNotFoundError:
            return None
        fields = ("anon", "shmem") if self._unified else ("total_rss", "total_shmem")
        kernel = sum(int(split.get(field, 0)) for field in ("kernel_stack", "pagetables", "slab_unreclaimable", "sock"))
        used = sum(int(split.get(field, 0)) for field in fields)
        # Beyond `used`, these lists hold the files that a program has locked into memory.
        prefix = "" if self._unified else "total_"
        listed = sum(int(split.get(prefix + field, 0)) for field in ("active_anon", "inactive_anon", "unevictable"))
        return GroupMemory(used, None if limit == "max" else int(limit), kernel + max(0, listed - used))

    def has_drifted(self, cpu_weight: int) -> bool:
        """Whether the CPU weight or the limit of swap is no longer what `limit` has set."""
        for (controller, file), value in self._optional_files(cpu_weight).items():
            with contextlib.suppress(FileNotFoundError):
                if (self.folder(controller) / file).read_text().strip() != str(value):
                    return True
        return False

    def limit(self, memory_bytes: int, cpu_weight: int) -> None:
        """Set the limits, and make the group if need be. Blocks.

        With cgroup v2, pods get no swap, as under the kubelet. Otherwise they would swap instead of reaching a limit.

        Raises:
            OSError: when the kernel or systemd refuses.
        """
        if self.name.endswith(_SLICE):
            properties = (f"MemoryMax={memory_bytes}", "MemorySwapMax=0", f"CPUWeight={cpu_weight}")
            command.run(["systemctl", "set-property", "--runtime", self.name, *properties], timeout=30)
            return
        self._write("memory", "memory.max" if self._unified else "memory.limit_in_bytes", memory_bytes)
        for (controller, file), value in self._optional_files(cpu_weight).items():
            with contextlib.suppress(OSError):
                self._write(controller, file, value)

    def limit_processes(self, count: int) -> None:
        """Limit the processes and threads of all pods together. Blocks.

        Raises:
            OSError: when the kernel or systemd refuses.
        """
        if self.name.endswith(_SLICE):
            command.run(["systemctl", "set-property", "--runtime", self.name, f"TasksMax={count}"], timeout=30)
        else:
            self._write("pids", "pids.max", count)

    def repair(self) -> None:
        """Restore the containers' `memory.oom.group`, and a slice's exemption from the host's shutdown. Blocks.

        Raises:
            OSError: when the kernel or systemd refuses.
        """
        if self._unified:
            for _, folder in _containers_in(str(self.folder("memory"))):
                _restore_oom_group(folder)
        if self.name.endswith(_SLICE):
            drop_ins.remove_unused()
            # A reload holds systemd up, so one that has not helped is not repeated.
            is_new = self._exempt_from_shutdown is None or not drop_ins.exists_for(self.name)
            if is_new or not self._exempt_from_shutdown:
                self._exempt_from_shutdown = False
                drop_ins.exempt_from_shutdown(self._path.parts[1:], self._runtime, may_reload=is_new)
                self._exempt_from_shutdown = True

    def _optional_files(self, cpu_weight: int) -> dict[tuple[str, str], int]:
        """Values by controller and file. A kernel may lack the CPU controller, or swap."""
        if self._unified:
            return {("cpu", "cpu.weight"): cpu_weight, ("memory", "memory.swap.max"): 0}
        return {("cpu", "cpu.shares"): cpu_weight * 1024 // DEFAULT_WEIGHT} if (self._root / "cpu").is_dir() else {}

    def _write(self, controller: str, file: str, value: int) -> None:
        folder = self.folder(controller)
        folder.mkdir(parents=True, exist_ok=True)
        if self._unified and not (folder / file).exists():
            for ancestor in reversed(self._path.parents):
                (self._root / ancestor.relative_to("/") / "cgroup.subtree_control").write_text(f"+{controller}")
        (folder / file).write_text(str(value))

    def folder(self, controller: str) -> Path:
        """Where the group has the files of a controller."""
        return self._root / ("" if self._unified else controller) / self._path.relative_to("/")


def _containers_in(group: str) -> Iterator[tuple[str, str]]:
    with contextlib.suppress(FileNotFoundError), os.scandir(group) as entries:
        for entry in entries:
            # CRI-O's monitor has a group with its container's id.
            if entry.is_dir() and not entry.name.startswith("crio-conmon-"):
                named = _CONTAINER_ID.search(entry.name)
                yield from [(named[0], entry.path)] if named else _containers_in(entry.path)


def _restore_oom_group(group: str) -> None:
    """Set a container's `memory.oom.group`. systemd clears it for a scope without an OOM policy."""
    try:
        if read_file(file := f"{group}/memory.oom.group").strip() != "1":
            Path(file).write_text("1")
    except OSError as error:
        # The container has just ended, or the kernel has no memory controller.
        if error.errno not in (errno.ENOENT, errno.ENODEV) and Path(group).exists():
            raise
