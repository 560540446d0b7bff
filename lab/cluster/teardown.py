"""`kybern-lab down`: removes a lab completely, whatever state it is in.

It inspects the kernel and the lab's folders instead of trusting saved state, since `up` may have been killed halfway.
Idempotent.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from kybern.errors import UserError
from kybern.host.docker_engine import Engine
from lab.cluster import filesystem, state
from lab.errors import LabError
from lab.host import network, processes
from lab.host.names import Names
from lab.host.processes import Process

CGROUPS = Path("/sys/fs/cgroup")
SHIM_SOCKETS = "/run/containerd/s/"
# The CNI result cache, shared by all containerds on the machine.
NETWORK_RESULTS = Path("/var/lib/cni/results")


@dataclass
class Removed:
    """What `down` found and removed, for people to read."""

    containers: int = 0
    processes: int = 0
    mounts: int = 0
    cgroups: int = 0
    network: list[str] = field(default_factory=list)

    @property
    def nothing(self) -> bool:
        """Whether nothing was found."""
        return not (self.containers or self.processes or self.mounts or self.cgroups or self.network)


def remove(names: Names, folder: Path, report: Callable[[str], None]) -> Removed:
    """Remove the lab, reporting progress to `report`.

    Raises:
        LabError: when something cannot be removed; another run continues from there.
    """
    removed = Removed()
    run = state.run_folder(names)
    members = processes.of_lab(names)
    if members:
        report("stopping Kybern's daemons")
        _terminate([p for p in members if _is_ours(p)], 3.0)
        report("removing containers")
        removed.containers = _remove_containers(run)
        report("stopping Docker engines")
    sockets = _shim_sockets(names, members)
    removed.processes = len(members)
    # Engines before their containerds, which they depend on; then whatever is left.
    for name in ("dockerd", "containerd"):
        _terminate([p for p in members if _program(p) == name], 5.0)
    _kill_all(names)
    for path in sockets:
        path.unlink(missing_ok=True)
    _forget_networks(run)
    removed.mounts = _unmount([folder, run])
    removed.cgroups = remove_cgroups(names)
    report("removing namespaces")
    removed.network = list(network.remove(names))
    for path in (run, folder):
        _delete(path)
    return removed


def leftovers(names: Names, folder: Path) -> list[str]:
    """Describe what remains of a lab; empty if it is all gone."""
    run = state.run_folder(names)
    remains = [f"process {p.pid}" for p in processes.of_lab(names)]
    remains += [f"mount {m}" for m in _mounts([folder, run])]
    remains += [f"cgroup {c}" for c in _cgroups(names)]
    remains += [f"namespace {n}" for n in network.namespaces(names)] + [f"link {n}" for n in network.links(names)]
    return remains + [f"folder {p}" for p in (folder, run) if p.exists()]


def _remove_containers(run: Path) -> int:
    """Remove containers through the engines, which also clean up shims and mounts. Skips unresponsive engines."""

    def remove_all(path: Path) -> int:
        count = 0
        with contextlib.suppress(UserError):
            engine = Engine(path, timeout=20)
            for container in engine.containers():
                engine.remove(container)
                count += 1
        return count

    with ThreadPoolExecutor(8) as pool:
        return sum(pool.map(remove_all, run.glob("*/docker.sock")))


def _terminate(members: list[Process], timeout: float) -> None:
    for process in members:
        process.signal(signal.SIGTERM)
        process.signal(signal.SIGCONT)  # a stopped process would not see it
    for process in processes.wait_ended(members, timeout):
        process.signal(signal.SIGKILL)
    processes.wait_ended(members, timeout)


def _kill_all(names: Names) -> None:
    """Kill processes until none is left; a dying one may have started others."""
    for _ in range(20):
        members = processes.of_lab(names)
        if not members:
            return
        for process in members:
            process.signal(signal.SIGKILL)
        processes.wait_ended(members, 1.0)
    raise LabError(f"process {members[0].pid} of the lab cannot be killed", "type the command again")


def _is_ours(process: Process) -> bool:
    # Scripts appear under their own name or their interpreter's, so identify ours by exclusion.
    return _program(process) not in ("dockerd", "containerd", "containerd-shim") and _marked(process)


def _marked(process: Process) -> bool:
    try:
        return processes.MARK.encode() in Path(f"/proc/{process.pid}/environ").read_bytes()
    except OSError:
        return False


def _program(process: Process) -> str:
    """The kernel keeps 15 characters of a process's name: `containerd-shim-runc-v2` is `containerd-shim`."""
    with contextlib.suppress(OSError):
        return Path(f"/proc/{process.pid}/comm").read_text().strip()
    return ""


def _shim_sockets(names: Names, members: Iterable[Process]) -> set[Path]:
    """Sockets that shims keep outside of our folders; they stay when a shim is killed.

    The kernel lists sockets by network namespace, so all that is listed for a process on a host is the lab's.
    """
    spaces = {(network.NETNS / n).stat().st_ino for n in network.namespaces(names)}
    sockets: set[Path] = set()
    for process in members:
        proc = Path(f"/proc/{process.pid}")
        with contextlib.suppress(OSError):
            if (proc / "ns" / "net").stat().st_ino in spaces:
                paths = (line.split()[-1] for line in (proc / "net" / "unix").read_text().splitlines()[1:])
                sockets |= {Path(p) for p in paths if p.startswith(SHIM_SOCKETS)}
    return sockets


def _forget_networks(run: Path) -> None:
    """Remove cached CNI results of killed sandboxes, recognized by namespace paths in our folder."""
    for path in NETWORK_RESULTS.glob("*"):
        with contextlib.suppress(OSError):
            if f'"{run}/' in path.read_text(errors="replace"):
                path.unlink()


def _mounts(folders: Iterable[Path]) -> list[str]:
    """Mounts on and below the folders, the innermost first."""
    roots = [f.resolve() for f in folders]
    points = (mount.point for mount in filesystem.machine_mounts())
    return sorted((str(point) for point in points if any(map(point.is_relative_to, roots))), reverse=True)


def _unmount(folders: list[Path]) -> int:
    points = _mounts(folders)
    for path in points:
        # Lazily: a file that someone outside of the lab has open must not keep the lab up.
        subprocess.run(["umount", "--lazy", path], check=False, capture_output=True)
    if remaining := _mounts(folders):
        raise LabError(f"{remaining[0]} cannot be unmounted")
    return len(points)


def _cgroups(names: Names, host: str = "") -> list[Path]:
    """The lab's or one host's cgroups at the top of every hierarchy (version 1 has many, version 2 one)."""
    tops = [CGROUPS, *(p for p in CGROUPS.iterdir() if p.is_dir() and not p.is_symlink())] if CGROUPS.is_dir() else []
    owned = [p for top in tops for p in top.iterdir() if p.is_dir() and names.owns(p.name)]
    return [p for p in owned if not host or p.name == names.cgroup(host)]


def remove_cgroups(names: Names, host: str = "") -> int:
    """Remove the cgroups of the lab or of one host, whose processes have ended; returns how many there were.

    Raises:
        LabError: when one stays.
    """

    def gone() -> bool:
        for top in _cgroups(names, host):
            for folder, _, _ in os.walk(top, topdown=False):
                with contextlib.suppress(OSError):
                    Path(folder).rmdir()
        return not _cgroups(names, host)

    count = len(_cgroups(names, host))
    # The kernel takes a moment to see that a cgroup's last process has ended.
    if not processes.wait_for(gone, 10.0):
        raise LabError(f"the cgroup {_cgroups(names, host)[0]} cannot be removed", "type the command again")
    return count


def _delete(folder: Path) -> None:
    if folder.exists():
        try:
            shutil.rmtree(folder)
        except OSError as error:
            raise LabError(f"cannot remove {error.filename}: {error.strerror}") from error
