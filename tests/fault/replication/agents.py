"""A whole node in an emulated machine: the real agent, with containerd, the pod network and Debian's kernel."""

from __future__ import annotations

import compileall
import shlex
import sys
from pathlib import Path

import yaml

from lab.cluster import provision
from lab.cluster.state import Lab
from tests.fault.replication.machines import Machine
from tests.lab.labs import ROOT

_SOCKET = "/run/containerd/containerd.sock"
_CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/kybern/pause:1"
"""


class WholeNode:
    """`exchange` is a folder that the machine and all nodes have at the same path."""

    def __init__(self, lab: Lab, name: str, exchange: Path, transport: str = "auto") -> None:
        self.name, self.machine = name, Machine(lab, name, memory=1024)
        self._config = lab.etc(name) / "node.yaml"
        provision.join_node(lab, name, name)
        config = yaml.safe_load(self._config.read_text())
        config |= {"data_dir": "/var/lib/kybern/node", "runtime": {"kind": "cri", "endpoint": f"unix://{_SOCKET}"}}
        config["cluster"]["pod_transport"] = transport
        self._config.write_text(yaml.safe_dump(config))
        self._prefix = Path(sys.prefix).resolve()
        self.machine.programs |= {str(path): path for path in (ROOT, self._prefix, lab.etc(name))}
        self.machine.exchange = exchange
        for package in ("kybern", "node"):
            compileall.compile_dir(ROOT / package, quiet=1)

    async def boot(self) -> None:
        """Power on, and start the daemons."""
        await self.machine.power_on()
        exchange = self.machine.exchange
        await self.machine.must(
            f"mkdir -p {exchange} /etc/containerd /var/lib/log && mount -t virtiofs exchange {exchange} && "
            f"mount --bind /var/lib/log /var/log && "
            f"printf %s {shlex.quote(_CONTAINERD)} >/etc/containerd/config.toml && "
            "touch /etc/resolv.conf /etc/hosts && { /usr/bin/containerd >>/var/log/containerd.log 2>&1 & }"
        )
        await self.start_agent()

    async def start_agent(self) -> None:
        variables = f"PYTHONPATH={ROOT} PATH={self._prefix}/bin:$PATH"
        agent = f"{self._prefix}/bin/kybern-node --config {self._config}"
        await self.machine.must(f"{variables} /usr/bin/setsid {agent} >>/var/log/node.log 2>&1 & echo $! >/run/agent")

    async def kill_agent(self) -> None:
        await self.machine.must("kill -9 $(cat /run/agent)")
