"""Facts about this host, read from /proc, /sys and /etc."""

from __future__ import annotations

import hashlib
import os
import platform
import re
import shutil
from dataclasses import dataclass
from pathlib import Path

from node.agent.nodestatus.claim_rules import Machine

_MEMORY_LIMITS = (Path("/sys/fs/cgroup/memory.max"), Path("/sys/fs/cgroup/memory/memory.limit_in_bytes"))
_MACHINE_IDS = ("/etc/machine-id", "/sys/class/dmi/id/product_uuid", "/sys/firmware/devicetree/base/serial-number")
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}


@dataclass(frozen=True, slots=True)
class Capacity:
    """What the host has."""

    cpu_milli: int
    memory_bytes: int
    storage_bytes: int


@dataclass(frozen=True, slots=True)
class Pressure:
    """The host's available and total resources."""

    memory_available: int
    disk_available: int
    disk_total: int
    processes: int
    max_processes: int
    memory_total: int = 0
    # The signals that the eviction manager has seen below their thresholds.
    low: frozenset[str] = frozenset()


def capacity(data_dir: Path) -> Capacity:
    """Processors, memory and disk of this host, or of the cgroup that it is."""
    total = meminfo()["MemTotal"]
    for path in _MEMORY_LIMITS:
        limit = _read(path)
        if limit.isdecimal():
            total = min(total, int(limit))
    return Capacity(len(os.sched_getaffinity(0)) * 1000, total, shutil.disk_usage(_existing(data_dir)).total)


def pressure(data_dir: Path) -> Pressure:
    """How much is left."""
    disk = shutil.disk_usage(_existing(data_dir))
    memory = meminfo()
    return Pressure(memory["MemAvailable"], disk.free, disk.total, *process_ids(), memory["MemTotal"])


def process_ids() -> tuple[int, int]:
    """How many threads there are, and how many the kernel allows."""
    threads = _read(Path("/proc/loadavg")).split()[3].partition("/")[2]
    limits = (_read(Path("/proc/sys/kernel", name)) for name in ("pid_max", "threads-max"))
    return int(threads), min((int(limit) for limit in limits if limit), default=0)


def meminfo() -> dict[str, int]:
    """/proc/meminfo, in bytes."""
    values = {}
    for line in _read(Path("/proc/meminfo")).splitlines():
        name, _, rest = line.partition(":")
        number = rest.split()[0]
        values[name] = int(number) * (1024 if rest.endswith("kB") else 1)
    return values


def boot_id() -> str:
    """Differs after each boot of the host."""
    return _read(Path("/proc/sys/kernel/random/boot_id"))


def machine(data_dir: Path, address: str) -> Machine:
    """What tells this machine from a clone of its disk.

    While the kernel runs, only one agent at a time can lock the data directory, so the token is beyond doubt. The
    fingerprint is only what outlasts a boot; when it changes, the node is slower to come back.
    """
    folder = data_dir.stat()
    cards = (card.parent for card in Path("/sys/class/net").glob("*/device"))
    permanent = sorted(_read(card / "address") for card in cards if _read(card / "addr_assign_type") == "0")
    ids = [_read(Path(path)) for path in _MACHINE_IDS]
    return Machine(
        _digest(boot_id(), folder.st_dev, folder.st_ino), _digest(*ids, *permanent, address, data_dir), address
    )


def _digest(*parts: object) -> str:
    return hashlib.sha256("\0".join(map(str, parts)).encode()).hexdigest()[:16]


def node_info(runtime: str, version: str) -> dict[str, str]:
    """Node.status.nodeInfo with all its required fields."""
    return {
        "machineID": _read(Path("/etc/machine-id")),
        "systemUUID": _read(Path("/sys/class/dmi/id/product_uuid")) or _read(Path("/etc/machine-id")),
        "bootID": boot_id(),
        "kernelVersion": platform.release(),
        "osImage": os_image(_read(Path("/etc/os-release"))),
        "containerRuntimeVersion": runtime,
        "kubeletVersion": version,
        "kubeProxyVersion": version,
        "operatingSystem": "linux",
        "architecture": architecture(),
    }


def os_image(release: str) -> str:
    """The name in an os-release file."""
    match = re.search(r'^PRETTY_NAME="?([^"\n]*)"?$', release, re.MULTILINE)
    return match[1] if match else "Linux"


def apparmor() -> bool:
    """Whether the kernel enforces AppArmor's profiles."""
    return _read(Path("/sys/module/apparmor/parameters/enabled")) == "Y"


def architecture() -> str:
    """The CPU architecture under its Go name, which Kubernetes uses."""
    machine = platform.machine()
    return _ARCHITECTURES.get(machine, machine)


def _existing(path: Path) -> Path:
    while not path.exists():
        path = path.parent
    return path


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""
