"""A cluster that an earlier release has made from a laptop, which has since installed this version."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.lab.machines import earlier, packages
from tests.lab.machines.hosts import Site, admit, hosts, make_key
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.team import PATIENT, shown

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "n1": "192.168.1.101", "laptop": "192.168.1.2"}


@contextlib.contextmanager
def cluster_of(
    release: str, folders: pytest.TempPathFactory, binds: Mapping[Path, str] | None = None
) -> Iterator[Site]:
    """A master and a node that run `release`. Its client stays in the laptop's folder `released`, as a colleague's."""
    source = packages.checkout(folders.mktemp("checkout"))
    wheel, key = packages.build(source), make_key(folders.mktemp("key"))
    released = earlier.wheel(release, folders.mktemp("released"))
    with hosts(folders.mktemp("hosts"), ADDRESSES, source, binds=binds) as site:
        laptop = Laptop(site["laptop"])
        laptop.set_up(key)
        shutil.copy(released, laptop.home)
        laptop.install()
        laptop("echo 'StrictHostKeyChecking accept-new' >.ssh/config")
        for host in (site["m1"], site["n1"]):
            packages.prepare(host)
            admit(host, key)
        shown(laptop, f"kybern cluster up root@{ADDRESSES['m1']} root@{ADDRESSES['n1']} {PATIENT}")
        laptop("mv .local released")
        shutil.copy(wheel, laptop.home)
        laptop.install()
        yield site
