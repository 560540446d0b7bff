"""A lab's only host as master and node, with its daemons, its runtime and its pods in one limited cgroup."""

from __future__ import annotations

import signal
import time
from pathlib import Path

from kybern.host import example_images
from lab.cluster import daemons, provision
from lab.cluster.state import Lab
from lab.cluster.teardown import CGROUPS

HOST = "m1"
_MEMORY_BYTES = 1 << 30
# The longest period that the kernel takes, in microseconds. Like a throttled VM, the machine then runs in bursts.
_PERIOD = 1_000_000
# The smallest share that the kernel takes.
_ALMOST_NO_CPU = 0.001


class Machine:
    """The cgroup has a name of the lab, so it is removed with the lab."""

    def __init__(self, lab: Lab, cores: float) -> None:
        self._lab = lab
        self._cores = cores
        self._name = lab.names.cgroup(HOST)
        self._unified = (CGROUPS / "cgroup.controllers").exists()

    def start(self) -> None:
        """Make the master a node too, and start all daemons anew within the limits."""
        lab = self._lab
        for daemon in ("master", "store"):
            daemons.stop(lab, HOST, daemon, signal.SIGTERM, daemons.READY_TIMEOUT)
        bundle = str(lab.folder / "bundle.tar")
        address, folder = lab.address(HOST), str(lab.etc(HOST))
        provision.kybern("certs", "node", HOST, "--address", address, "--out", bundle, "--dir", folder)
        options = [*provision.node_options(lab, HOST), "--cgroup-parent", f"/{self._name}/pods"]
        provision.kybern("join", "node", "--bundle", bundle, *options)
        self._create_cgroup()
        for daemon in ("containerd", "store", "master", "node"):
            daemons.start(lab, HOST, daemon)
            process = lab.process(HOST, daemon)
            assert process is not None
            for controller in ("cpu", "memory"):
                (self._folder(controller) / "system/cgroup.procs").write_text(str(process.pid))
            daemons.wait_ready(lab, HOST, daemon, 600)
        example_images.load_containerd(daemons.socket_path(lab, HOST, "containerd"))

    def stall(self, seconds: float) -> None:
        """Take the CPU away, as the neighbours on an overbooked server do."""
        self.limit_cpu(_ALMOST_NO_CPU)
        time.sleep(seconds)
        self.limit_cpu(self._cores)

    def limit_cpu(self, cores: float) -> None:
        quota = round(cores * _PERIOD)
        if self._unified:
            (self._folder("cpu") / "cpu.max").write_text(f"{quota} {_PERIOD}")
        else:
            (self._folder("cpu") / "cpu.cfs_period_us").write_text(str(_PERIOD))
            (self._folder("cpu") / "cpu.cfs_quota_us").write_text(str(quota))

    def holds_pods(self) -> bool:
        """Whether pods run within both limits."""
        folders = (self._folder(controller) / "pods" for controller in ("cpu", "memory"))
        return all(any(file.read_text() for file in folder.rglob("cgroup.procs")) for folder in folders)

    def _create_cgroup(self) -> None:
        for controller in ("cpu", "memory"):
            (self._folder(controller) / "system").mkdir(parents=True, exist_ok=True)
            if self._unified:
                (CGROUPS / "cgroup.subtree_control").write_text(f"+{controller}")
        limit = self._folder("memory") / ("memory.max" if self._unified else "memory.limit_in_bytes")
        limit.write_text(str(_MEMORY_BYTES))
        self.limit_cpu(self._cores)

    def _folder(self, controller: str) -> Path:
        return CGROUPS / ("" if self._unified else controller) / self._name
