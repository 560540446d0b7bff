"""A cluster with one node, and what tests do to that node."""

from __future__ import annotations

import contextlib
import json
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

import yaml

from kybern.config.loading import load
from kybern.config.models import NodeConfig
from lab import faults, network, processes
from node.volumes.mounts import LinuxMounter, mount_points
from tests.lab.cluster.clusters import Cluster
from tests.lab.engine import CGROUPS, remove_cgroups
from tests.lab.network.hosts import eventually

NODE = "n1"
RECORDS = "runtime's records"
WAIT = "trap 'exit 0' TERM; sleep 100000 & wait"
Document = dict[str, Any]


def pod_spec(script: str = WAIT, container: Document | None = None, **spec: Any) -> Document:
    """One container that runs a script. The pod waits for its node, however long a busy machine takes to restart it."""
    main = {"name": "main", "image": "kybern/busybox:1", "command": ["sh", "-c", script], **(container or {})}
    return {"containers": [main], "tolerations": [{"operator": "Exists", "effect": "NoExecute"}], **spec}


def claim_spec(**spec: Any) -> Document:
    return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}, **spec}


def document(kind: str, name: str, version: str = "v1", **rest: Any) -> Document:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **rest}


class OneNode(Cluster):
    """Adds the node's own files and processes to what `Cluster` sees."""

    @property
    def config(self) -> NodeConfig:
        return load(self.lab.etc(NODE) / "node.yaml", NodeConfig)

    @property
    def static_pods(self) -> Path:
        return self.lab.etc(NODE) / "pods"

    def apply(self, *documents: Document) -> None:
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": documents})
        self.kubectl("apply", "--validate=false", "-f", "-", stdin=listed)

    def wait(self, what: str, condition: str = "condition=Ready") -> None:
        done = self.try_kubectl("wait", what, f"--for={condition}", "--timeout=120s")
        assert done.returncode == 0, self.kubectl("describe", what)

    def says(self, pod: str, script: str) -> str:
        return self.kubectl("exec", pod, "--", "sh", "-c", script).strip()

    def configure(self, **settings: Any) -> None:
        """Change node.yaml and restart the agent."""
        path = self.lab.etc(NODE) / "node.yaml"
        path.write_text(yaml.safe_dump({**yaml.safe_load(path.read_text()), **settings}))
        self.kill("node")
        self.start("node")

    def kill(self, daemon: str, host: str = NODE) -> None:
        faults.kill(self.lab, host, daemon, signal.SIGKILL)

    def start(self, daemon: str, host: str = NODE) -> None:
        faults.start(self.lab, host, daemon)

    def power_off(self) -> None:
        """Leave nothing of the node but its disk: no process, mount, control group, link, rule or file in /run."""
        sockets = self._on_node("cat", "/proc/net/unix").split()
        # The agent first, so that it sees nothing die.
        self.kill("node")
        self.until(lambda: not [p.signal(signal.SIGKILL) for p in self._processes()], "the node is off")
        for name in sockets:
            if name.startswith("/run/containerd/s/"):
                Path(name).unlink(missing_ok=True)
        for folder in (self.lab.data(NODE), self.lab.run_folder / NODE):
            LinuxMounter().unmount_below(folder)
        shutil.rmtree(self.lab.run_folder / NODE)
        eventually(lambda: remove_cgroups(f"/{self.lab.names.cgroup(NODE)}"), 60)
        network.reset_host(self.lab.names, self.lab.subnet, NODE)

    def holdings(self) -> dict[str, int]:
        """How much the node has of everything that pods take."""
        data, run = self.lab.data(NODE), self.lab.run_folder / NODE
        group = self.lab.names.cgroup(NODE)
        records = ("docker/containers/*", "docker/overlay2/*", "containerd/io.containerd.grpc.v1.cri/*/*")
        return {
            "processes": len(self._processes()),
            "mounts": sum(point.is_relative_to(data) or point.is_relative_to(run) for point in mount_points()),
            "control groups": len([*CGROUPS.glob(f"{group}/*/"), *CGROUPS.glob(f"memory/{group}/*/")]),
            "links": len(self._on_node("ip", "-oneline", "link").splitlines()),
            "rules": self._on_node("iptables-save").count("\n-A "),
            "pod folders": len(list(self.config.data_dir.glob("pods/*"))),
            "logs": len(list(data.glob("log/*/*"))),
            RECORDS: sum(len(list(data.glob(pattern))) for pattern in records),
            "volumes": len(list(self.lab.folder.glob("volumes/*"))),
        }

    def _on_node(self, *command: str) -> str:
        entered = network.enter(self.lab.names, NODE, *command)
        return subprocess.run(entered, capture_output=True, text=True, check=True).stdout

    def _processes(self) -> list[processes.Process]:
        """Those of the lab that are in the node's network or in its containers."""
        namespace = (network.NETNS / self.lab.names.namespace(NODE)).stat().st_ino
        found = []
        for process in processes.of_lab(self.lab.names):
            proc = Path(f"/proc/{process.pid}")
            with contextlib.suppress(OSError):
                contained = self.lab.names.cgroup(NODE) in (proc / "cgroup").read_text()
                if contained or (proc / "ns/net").stat().st_ino == namespace:
                    found.append(process)
        return found
