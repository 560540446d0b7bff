"""A cluster with one node, and what tests do to that node."""

from __future__ import annotations

import json
import signal
import subprocess
from pathlib import Path
from typing import Any

import yaml

from kybern.config.loading import load
from kybern.config.models import NodeConfig
from kybern.document import Document
from lab.cluster import faults, filesystem
from lab.host import network, processes
from tests.lab.cluster.clusters import Cluster
from tests.lab.runtime_process import CGROUPS

NODE = "n1"
RECORDS = "runtime's records"
WAIT = "trap 'exit 0' TERM; sleep 100000 & wait"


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
        faults.power_off(self.lab, NODE)
        faults.heal(self.lab, NODE)

    def mount_points(self) -> list[Path]:
        """What is mounted on the node."""
        return [mount.point for mount in filesystem.parse_mounts(self._on_node("cat", "/proc/self/mountinfo"))]

    def holdings(self) -> dict[str, int]:
        """How much the node has of everything that pods take."""
        data = self.lab.data(NODE)
        group = self.lab.names.cgroup(NODE)
        records = ("docker/containers/*", "docker/overlay2/*", "containerd/io.containerd.grpc.v1.cri/*/*")
        return {
            "processes": len(processes.of_host(self.lab.names, NODE)),
            "mounts": len(self.mount_points()),
            "control groups": len([*CGROUPS.glob(f"{group}/*/"), *CGROUPS.glob(f"memory/{group}/*/")]),
            "links": len(self._on_node("ip", "-oneline", "link").splitlines()),
            "rules": self._on_node("iptables-save").count("\n-A "),
            "pod folders": len(list(self.config.data_dir.glob("pods/*"))),
            "logs": len(list(data.glob("log/*/*"))),
            RECORDS: sum(len(list(data.glob(pattern))) for pattern in records),
            "volumes": len(list(data.glob("volumes/*"))),
        }

    def _on_node(self, *command: str) -> str:
        entered = network.enter(self.lab.names, NODE, *command)
        return subprocess.run(entered, capture_output=True, text=True, check=True).stdout
