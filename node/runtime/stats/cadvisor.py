"""Limits and counters of a container under cAdvisor's names. They are read only when that page is asked for."""

from __future__ import annotations

import contextlib
from pathlib import Path

from node.runtime.stats import cgroups

# What cgroup v1 shows for no limit is the largest multiple of the page size.
_UNLIMITED = 2**62
_MICRO = 1e6
_TICKS = 100
_NETWORK_COLUMNS = {
    "receive_errors": 2,
    "receive_packets_dropped": 3,
    "transmit_errors": 10,
    "transmit_packets_dropped": 11,
}

SERIES = {
    "container_spec_memory_limit_bytes": "Memory limit; 0 for none",
    "container_spec_cpu_quota": "CPU time for each period, in microseconds",
    "container_spec_cpu_period": "Length of a period, in microseconds",
    "container_spec_cpu_shares": "CPU shares",
    "container_cpu_user_seconds_total": "CPU time in user mode",
    "container_cpu_system_seconds_total": "CPU time in the kernel",
    "container_memory_max_usage_bytes": "Highest use of memory",
    "container_memory_mapped_file": "Mapped files",
    "container_memory_swap": "Swap in use",
    "container_memory_failcnt": "Times that the memory limit was hit",
    "container_oom_events_total": "Processes killed for lack of memory",
    "container_processes": "Processes",
    "container_threads": "Threads",
}
DISK_SERIES = {
    "container_fs_reads_bytes_total": "Bytes read",
    "container_fs_writes_bytes_total": "Bytes written",
    "container_fs_reads_total": "Reads",
    "container_fs_writes_total": "Writes",
}
NETWORK_SERIES = {f"container_network_{name}_total": name.replace("_", " ").capitalize() for name in _NETWORK_COLUMNS}


class _Files:
    """The files of a process's control groups. One that the kernel does not have reads as empty."""

    def __init__(self, pid: int, root: Path, proc: Path) -> None:
        self._root = root
        self._paths = cgroups.groups(_text(proc / str(pid) / "cgroup"))
        self.unified = "memory" not in self._paths

    def text(self, name: str) -> str:
        if self.unified:
            return _text(self._root / self._paths[""].lstrip("/") / name) if "" in self._paths else ""
        controller = name.partition(".")[0].replace("cgroup", "memory")
        folder = cgroups.folder_of(self._root, controller, self._paths.get(controller))
        return _text(Path(folder, name)) if folder else ""

    def number(self, name: str, key: str = "", *, unit: float = 1) -> float | None:
        text = self.text(name)
        if key:
            text = f"\n{text}".partition(f"\n{key} ")[2]
        word = next(iter(text.split()), "")
        return int(word) / unit if word.isdecimal() else None


def container_values(pid: int, *, root: Path = cgroups.CGROUPS, proc: Path = cgroups.PROC) -> dict[str, float]:
    """The values of `SERIES` for the container whose main process has that PID, as far as the kernel has them."""
    files = _Files(pid, root, proc)
    if not (processes := files.text("cgroup.procs").split()):
        return {}
    values = [
        *(_version_2(files) if files.unified else _version_1(files)),
        len(processes),
        files.number("pids.current"),
    ]
    return {name: value for name, value in zip(SERIES, values, strict=True) if value is not None}


def _version_1(files: _Files) -> list[float | None]:
    limit = files.number("memory.limit_in_bytes") or 0
    return [
        limit if limit < _UNLIMITED else 0,
        *(files.number(f"cpu.{name}") for name in ("cfs_quota_us", "cfs_period_us", "shares")),
        *(files.number("cpuacct.stat", mode, unit=_TICKS) for mode in ("user", "system")),
        files.number("memory.max_usage_in_bytes"),
        *(files.number("memory.stat", key) for key in ("total_mapped_file", "total_swap")),
        files.number("memory.failcnt"),
        files.number("memory.oom_control", "oom_kill"),
    ]


def _version_2(files: _Files) -> list[float | None]:
    period, weight = files.text("cpu.max").split()[1:], files.number("cpu.weight")
    return [
        files.number("memory.max") or 0,
        files.number("cpu.max"),
        int(period[0]) if period else None,
        2 + (weight - 1) * 262_142 // 9999 if weight else None,
        *(files.number("cpu.stat", key, unit=_MICRO) for key in ("user_usec", "system_usec")),
        files.number("memory.peak"),
        files.number("memory.stat", "file_mapped"),
        files.number("memory.swap.current"),
        *(files.number("memory.events", key) for key in ("max", "oom_kill")),
    ]


def disk_values(pid: int, *, root: Path = cgroups.CGROUPS, proc: Path = cgroups.PROC) -> dict[str, dict[str, int]]:
    """The values of `DISK_SERIES`, by the device's MAJOR:MINOR."""
    files = _Files(pid, root, proc)
    devices: dict[str, dict[str, int]] = {}
    if files.unified:
        names = dict(zip(("rbytes", "wbytes", "rios", "wios"), DISK_SERIES, strict=True))
        for device, *words in map(str.split, files.text("io.stat").splitlines()):
            pairs = (word.partition("=") for word in words)
            devices[device] = {names[key]: int(value) for key, _, value in pairs if key in names}
        return devices
    for file, suffix in (("io_service_bytes", "_bytes_total"), ("io_serviced", "_total")):
        for words in map(str.split, files.text(f"blkio.throttle.{file}").splitlines()):
            if len(words) == 3 and words[1] in ("Read", "Write"):
                devices.setdefault(words[0], {})[f"container_fs_{words[1].lower()}s{suffix}"] = int(words[2])
    return devices


def device_path(numbers: str) -> str:
    """The path of the block device MAJOR:MINOR, by which dashboards select disks."""
    with contextlib.suppress(OSError):
        return f"/dev/{Path('/sys/dev/block', numbers).readlink().name}"
    return numbers


def network_values(pid: int, *, proc: Path = cgroups.PROC) -> dict[str, int]:
    """The values of `NETWORK_SERIES` for the pod of a process."""
    for line in _text(proc / str(pid) / "net/dev").splitlines():
        name, _, rest = line.partition(":")
        if name.strip() == "eth0":
            counters = rest.split()
            return {f"container_network_{key}_total": int(counters[at]) for key, at in _NETWORK_COLUMNS.items()}
    return {}


def _text(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""
