"""A story: three masters and a node of the oldest release are upgraded while a client writes."""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.machines import earlier, packages, sites
from tests.lab.machines.asking import (
    ADMIN,
    answers,
    assert_installed,
    containers,
    join_line,
    until_serving,
)
from tests.lab.machines.hosts import Site, wait_for
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(1200)]

MASTERS = ("m1", "m2", "m3")


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The cluster, and n2, which has nothing of Kybern yet."""
    with sites.booted(tmp_path_factory, *MASTERS, "n1", "n2", ssh=True) as site:
        earlier.install([site[name] for name in (*MASTERS, "n1")], earlier.OLDEST)
        earlier.begin(site)
        yield site


def test_an_upgrade_costs_no_write_and_no_container(site: Site) -> None:
    m1, n1 = site["m1"], site["n1"]
    # This runs the module of the checkout: that of the oldest release is not a command.
    n1(typed("sudo /opt/kybern/bin/python -m lab.images"))
    m1(ADMIN + "kubectl apply --filename examples/hello.yaml")
    wait_for(lambda: answers(n1) and len(containers(n1)) == 8)
    before = containers(n1)
    m1(typed("sudo kybern store snapshot save before.snapshot"))
    folder = m1.folder / "writer"
    folder.mkdir()
    for name in ("ca.crt", "admin.crt", "admin.key"):
        shutil.copy(m1.root / "etc/kybern/pki" / name, folder)
    program = Path(__file__).with_name("writing.py")
    addresses = [site[name].address for name in MASTERS]
    with subprocess.Popen(m1.outside(sys.executable, str(program), str(folder), *addresses)) as writer:
        try:
            m1(typed("sudo deploy/install.sh"), timeout=600)
            until_serving(m1, 7)
            m1(typed("sudo kybern upgrade ."), timeout=1000)
        finally:
            (folder / "stop").touch()
            writer.wait(60)
    took = [float(seconds) for seconds in (folder / "written").read_text().split()]
    print(f"{len(took)} writes meanwhile, the longest took {max(took)} s")
    until_serving(m1, 7)
    stored = m1(ADMIN + "kubectl get configmaps --output name").split()
    assert {f"configmap/written-{number}" for number in range(len(took))} <= set(stored)
    assert containers(n1) == before
    assert "node_grace_period: 8.0" in n1("cat /etc/kybern/node.yaml")
    assert n1("find /opt/kybern/lib ! -perm -o+r") == ""
    assert all((site[name].root / "etc/kybern/pki/ca.key").exists() for name in MASTERS)
    assert_installed(site["m2"], "store", "master")
    assert_installed(n1, "node")


def test_the_upgraded_masters_issue_certificates(site: Site) -> None:
    m3, n1, n2 = site["m3"], site["n1"], site["n2"]
    before = n1("cat /etc/kybern/pki/node.crt")
    n1("kybern certs renew")
    assert n1("cat /etc/kybern/pki/node.crt") != before
    packages.copy_program(n1, n2)
    n2(join_line(m3("kybern token create"), "node"))
    wait_for(lambda: answers(n2))


def test_nothing_is_left_of_either_version(site: Site) -> None:
    sites.assert_purge_leaves_nothing(site)
