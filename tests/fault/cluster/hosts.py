"""The hosts of a fault test as the kernel sees them: which one is which node, and what runs there."""

from __future__ import annotations

import contextlib
import re
from collections import defaultdict
from pathlib import Path

from lab.cluster.state import Lab
from lab.host import network
from lab.host.commands import run
from tests.fault.cluster.history import Run, parse_run, uptime

# A node is lost after 8 s of silence. Its agent counts as starved if it waited for a CPU during half of that.
_STARVATION_WINDOW, _STARVATION = 12.0, 4.0


class Hosts:
    """`of` maps the names of masters and Nodes to their present hosts."""

    def __init__(self, lab: Lab, witness: Path) -> None:
        self.lab, self._witness = lab, witness
        self.masters, self.nodes = lab.file.masters, lab.file.nodes
        self.of = {host: host for host in lab.hosts}
        # For each node: the time, its agent's PID, and the seconds that this has waited for a CPU so far.
        self._delays: dict[str, list[tuple[float, int, float]]] = defaultdict(list)

    def mount_witness(self, host: str) -> None:
        """Put a host's part of the witness folder where pods with hostIPC find it."""
        (self._witness / host).mkdir(exist_ok=True)
        run(*network.enter(self.lab.names, host, "mount", "--bind", str(self._witness / host), "/dev/shm"))

    def runs(self) -> list[Run]:
        """All that containers have recorded."""
        runs = (parse_run(path.read_text(), path.parent.name) for path in self._witness.glob("*/*.log"))
        return [each for each in runs if each]

    def containers(self, host: str) -> dict[str, str]:
        """The pod's UID for the ID of each container that runs recorder.sh. Unlike records, this needs no CPU there."""
        uids = {}
        pattern = re.compile(rf"/{re.escape(self.lab.names.cgroup(host))}/.*([0-9a-f]{{64}})")
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                container = pattern.search((process / "cgroup").read_text())
                if container and (uid := re.search(rb"POD_UID=([-\w]+)", (process / "environ").read_bytes())):
                    uids[container[1]] = uid[1].decode()
        return uids

    def sample_delays(self) -> None:
        """Call this every second, for `starved`."""
        for node in self.nodes:
            if agent := self.lab.process(self.of[node], "node"):
                with contextlib.suppress(OSError):
                    nanoseconds = int(Path(f"/proc/{agent.pid}/schedstat").read_text().split()[1])
                    self._delays[node].append((uptime(), agent.pid, nanoseconds / 1e9))

    def starved(self, node: str, time: float) -> bool:
        """Whether the machine kept a node's agent from running just before that time."""
        samples = [sample for sample in self._delays[node] if time - _STARVATION_WINDOW <= sample[0] <= time + 2]
        delays = [delay for _, pid, delay in samples if pid == samples[-1][1]]
        return bool(delays) and delays[-1] - delays[0] >= _STARVATION
