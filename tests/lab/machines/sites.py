"""Sets of hosts with the manual's names and addresses: booting them, installing Kybern, and removing it."""

from __future__ import annotations

import contextlib
import json
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.lab.machines import packages
from tests.lab.machines.asking import (
    ADMIN,
    listing,
)
from tests.lab.machines.hosts import CHECKOUT, Host, Site, admit, hosts, make_key
from tests.lab.machines.packages import WHEEL
from tests.manual import typed

ADDRESSES = {
    "outside": "192.168.1.1",
    "m1": "192.168.1.11",
    "m2": "192.168.1.12",
    "m3": "192.168.1.13",
    "n1": "192.168.1.101",
    "n2": "192.168.1.102",
}


@contextlib.contextmanager
def booted(
    folders: pytest.TempPathFactory, *names: str, binds: Mapping[Path, str] | None = None, ssh: bool = False
) -> Iterator[Site]:
    """Hosts that have a copy of this checkout, and nothing installed. With `ssh`, root may log in between them."""
    source = packages.checkout(folders.mktemp("checkout"))
    key = make_key(folders.mktemp("key"))
    addresses = {name: ADDRESSES[name] for name in ("outside", *names)}
    with hosts(folders.mktemp("hosts"), addresses, source, binds=binds) as site:
        for host in site.values():
            if ssh:
                admit(host, key)
            equip(host)
        yield site


def equip(host: Host) -> None:
    """Give a host the clients that the manual uses, and note what it has before Kybern comes."""
    packages.add_clients(host)
    (host.folder / "before").write_text(json.dumps(listing(host)))


def add_wheel(*targets: Host) -> None:
    """Build this checkout's wheel, and give it to hosts."""
    wheel = packages.build(targets[0].source)
    for host in targets:
        shutil.copytree(wheel.parent, host.root / CHECKOUT / wheel.parent.name)


def install(node: Host, *masters: Host) -> None:
    """Install this checkout and the example images on a future node, and copy the program to future masters."""
    add_wheel(node)
    packages.prepare(node)
    node(f"deploy/install.sh --node {WHEEL}", timeout=600)
    load_images(node)
    for master in masters:
        packages.copy_program(node, master)


def load_images(node: Host) -> None:
    """Load the example images. In the checkout, Python would compile that instead of using the installed version."""
    node("cd /; " + typed("sudo /opt/kybern/bin/python -m kybern.host.example_images"))


def allow_audit_log(master: Host) -> None:
    """The manual's step for an audit log: a drop-in file for the master's unit."""
    master("""set -e; d=/etc/systemd/system/kybern-master.service.d; mkdir $d
        printf '[Service]\\nLogsDirectory=kybern\\n' >$d/override.conf; systemctl daemon-reload""")


def carry_bundle(master: Host, node: Host, clock: str = "+0") -> None:
    """Give a node the file n1.tar, which a master issues with its clock moved."""
    master(
        f"faketime --exclude-monotonic -f {clock} kybern certs node n1 --address {node.address} --out n1.tar --force"
    )
    shutil.copy(master.root / CHECKOUT / "n1.tar", node.root / CHECKOUT)


def join_with_bundle(master: Host, node: Host) -> None:
    """Join, and type the command that this prints."""
    carry_bundle(master, node)
    node(node(typed("kybern join node --bundle n1.tar")).rpartition("Next: ")[2])


def assert_holds_virtual_address(master: Host) -> None:
    """Set a virtual address, and check that the helper's unit holds it."""
    master(typed("kybern config set virtual_address=192.168.1.10"))
    master.wait_until(ADMIN + "kubectl config view --minify | grep https://192.168.1.10:6443 && kubectl get nodes")
    assert "running" in master("systemctl list-units 'kybern-address@*'")


def assert_purge_leaves_nothing(site: Site) -> None:
    """Uninstall Kybern, and compare each host with what `equip` has noted."""

    def left_on(host: Host) -> list[str]:
        host(typed("sudo deploy/uninstall.sh --purge"))
        return sorted(set(listing(host)) - set(json.loads((host.folder / "before").read_text())))

    # One at a time: a node whose masters vanish during its drain waits for them, and then refuses to go on.
    left = {name: left_on(host) for name, host in site.items()}
    assert not any(left.values()), json.dumps(left, indent=1)
