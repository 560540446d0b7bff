"""Whole nodes in emulated machines: the real agent under its unit, with containerd, WireGuard and Debian's kernel."""

from __future__ import annotations

import asyncio
import compileall
import os
import subprocess
import sys
from pathlib import Path

import yaml

from kybern.formats.image_archive import config_of, image_archive
from kybern.host.example_images import images
from lab.cluster import daemons, provision
from lab.cluster.state import Lab
from lab.environment import environment
from tests.fault.replication.machines import Machine
from tests.lab.labs import ROOT

_SOCKET = "/run/containerd/containerd.sock"
_CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/kybern/pause:1"
"""
# Only these of the system's units are started. Each takes a second here.
_TARGETS = {
    "default.target": "[Unit]\nWants=containerd.service kybern-node.service\nAllowIsolate=yes\n",
    "sysinit.target": "[Unit]\nDefaultDependencies=no\n",
}
_NEEDED = ("systemd-journald", "systemd-journal-flush")


class WholeNode:
    """`exchange` is a folder that the machine and all nodes have at the same path."""

    def __init__(self, lab: Lab, name: str, exchange: Path) -> None:
        self.name, self.machine = name, Machine(lab, name, memory=1536)
        path, prefix, own = lab.etc(name) / "node.yaml", Path(sys.prefix).resolve(), self.machine.folder / name
        provision.join_node(lab, name, name)
        config = yaml.safe_load(path.read_text())
        config |= {"data_dir": "/var/lib/kybern/node", "runtime": {"kind": "cri", "endpoint": f"unix://{_SOCKET}"}}
        config["cluster"]["pod_transport"] = "wireguard"
        path.write_text(yaml.safe_dump(config))
        _write_units(own / "units", prefix)
        (own / "config.toml").write_text(_CONTAINERD)
        self.machine.programs |= {str(folder): folder for folder in (ROOT, prefix, path.parent)}
        self.machine.programs |= {
            "/etc/kybern": path.parent,
            "/etc/containerd": own,
            "/etc/systemd/system": own / "units",
        }
        self.machine.exchange = exchange

    async def kill_agent(self) -> None:
        """It stays dead, and leaves no stand-in that would ask the masters to wait."""
        await self.machine.must("systemctl kill -s KILL kybern-node; systemctl stop kybern-node")

    async def start_agent(self) -> None:
        await self.machine.must("systemctl start --no-block kybern-node")


def _write_units(folder: Path, prefix: Path) -> None:
    (folder / "kybern-node.service.d").mkdir(parents=True)
    (folder / "kybern-node.service.d/checkout.conf").write_text(f"[Service]\nEnvironment=PYTHONPATH={ROOT}\n")
    for name in ("kybern-node.service", "kybern-reboot.socket", "kybern-reboot@.service"):
        (folder / name).write_text((ROOT / "deploy/systemd" / name).read_text().replace("/opt/kybern", str(prefix)))
    for name, text in _TARGETS.items():
        (folder / name).write_text(text)
    for name in {unit.name for unit in Path("/usr/lib/systemd/system").glob("*.target.wants/*")}:
        if not name.startswith(_NEEDED):
            (folder / name).symlink_to("/dev/null")


def join_nodes(lab: Lab, count: int, exchange: Path) -> dict[str, WholeNode]:
    """Their traffic is encrypted, and backups go to a folder in `exchange` on request."""
    (exchange / "backups").mkdir(exist_ok=True)
    backups = (f"volume_backup.destination={exchange}/backups", "volume_backup.schedule=never")
    command = [daemons.program("kybern"), "config", "set", "pod_transport=wireguard", *backups]
    subprocess.run(command, env={**os.environ, **environment(lab)}, check=True, stdout=subprocess.DEVNULL)
    return {f"n{number}": WholeNode(lab, f"n{number}", exchange) for number in range(1, count + 1)}


async def start_nodes(nodes: list[WholeNode], exchange: Path) -> str:
    """Boot them for the first time; returns the image with BusyBox that they then have."""
    for package in ("kybern", "node"):
        compileall.compile_dir(ROOT / package, quiet=1)
    image = images()[-1]
    archive = image_archive([f"docker.io/{image.reference}"], image.layer, config_of(image.changes))
    (exchange / "image.tar").write_bytes(archive)

    async def start(machine: Machine) -> None:
        await machine.power_on()
        await machine.must(f"/usr/bin/ctr --connect-timeout 5m -n k8s.io images import {exchange}/image.tar && sync")

    await asyncio.gather(*(start(node.machine) for node in nodes))
    return image.reference
