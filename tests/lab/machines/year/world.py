"""The machines of the story, and the cluster's first day."""

from __future__ import annotations

import contextlib
import json
import shlex
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from typing_extensions import override

from tests.fault.alerts.site import in_network
from tests.lab.machines import earlier, packages, stand_ins
from tests.lab.machines.from_laptop import next_version
from tests.lab.machines.hosts import Host, Site, admit, hosts, make_key, wait_for
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.reboots import powered
from tests.lab.machines.year import clocks
from tests.receivers import Webhook, serving

ADDRESSES = {"outside": "192.168.1.1", "laptop": "192.168.1.2", "m1": "192.168.1.11", "n1": "192.168.1.101"}
# kubectl keeps the real time, by which a renewed certificate is not valid yet. `kybern` does check the certificates.
_KUBECTL = '#!/bin/sh\nexec /usr/local/bin/kubectl --insecure-skip-tls-verify "$@"\n'


class MovedLaptop(Laptop):
    """A laptop whose commands follow `clocks.set_to`."""

    @override
    def line(self, command: str) -> str:
        return super().line(f"export {clocks.ASSIGNMENTS}; {command}")

    def get(self, what: str) -> list[dict[str, Any]]:
        """The objects that `kubectl get` lists."""
        return list(json.loads(self(f"kubectl get {what} --output json --request-timeout 20s"))["items"])

    def apply(self, manifest: str, options: str = "") -> None:
        self(f"kubectl apply --filename - {options} <<<{shlex.quote(manifest)}")


@dataclass
class World:
    """The machines, and what has happened to them."""

    laptop: MovedLaptop
    servers: Site
    disks: dict[str, Path]
    key: Path
    share: Path
    receiver: Webhook
    # The wheel for the upgrade.
    later: Path
    builds: int = 0
    rows: list[str] = field(default_factory=list)
    # The first token of each of the database's pods, by the pod's UID.
    tokens: dict[str, str] = field(default_factory=dict)
    # The operator's commands, with their output.
    typed: list[tuple[str, str]] = field(default_factory=list)
    # How many of the receiver's messages the operator has read.
    read: int = 0
    # The commands that their alerts have named, until they are typed.
    advised: set[str] = field(default_factory=set)

    @property
    def hosts(self) -> list[Host]:
        return [self.laptop.host, *self.servers.values()]

    def start_ssh(self) -> None:
        """Hosts start no sshd at a boot."""
        for host in self.servers.values():
            if host.run("systemctl is-active ssh").returncode:
                admit(host, self.key)


@contextlib.contextmanager
def world(commit: str) -> Iterator[World]:
    """A laptop with the `kybern` of a commit or of this checkout, two empty servers, a share and a receiver."""
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryDirectory() as place:
        folder = Path(scratch)
        for name in ("source", "later", "share", "given"):
            (folder / name).mkdir()
        source = folder / "source"
        wheel = earlier.wheel(commit, source) if commit else packages.build(packages.checkout(source))
        next_version(wheel, folder / "later")
        shutil.copytree(source / "examples", folder / "given/examples")
        with hosts(Path(place), ADDRESSES, folder / "given", binds={folder / "share": "/mnt/backup"}) as site:
            for host in site.values():
                clocks.install(host)
            laptop, key = MovedLaptop(site["laptop"]), make_key(folder)
            servers = {name: host for name, host in site.items() if host is not laptop.host}
            disks = {name: host.add_disk() for name, host in servers.items()}
            _equip(laptop, key, wheel)
            for host in servers.values():
                wait_for(host.booted)
                packages.prepare(host)
            receiver = in_network(laptop.host.outside_space, lambda: Webhook(host=ADDRESSES["outside"]))
            with serving(receiver), powered(servers):
                yield World(laptop, servers, disks, key, folder / "share", receiver, folder / "later" / wheel.name)


def _equip(laptop: Laptop, key: Path, wheel: Path) -> None:
    laptop.set_up(key)
    shutil.copy(wheel, laptop.home)
    laptop.install()
    laptop(f"""set -e; echo 'StrictHostKeyChecking accept-new' >.ssh/config
        printf %s {shlex.quote(_KUBECTL)} >.local/bin/kubectl; chmod +x .local/bin/kubectl""")
    stand_ins.write_archives(laptop.home)
