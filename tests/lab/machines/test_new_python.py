"""Machines of the last release get another Python, as in an upgrade of the distribution. A laptop repairs them."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.machines import earlier, packages
from tests.lab.machines.asking import until_serving
from tests.lab.machines.hosts import Host, Site
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.released_laptop import cluster_of

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(1800)]


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with cluster_of(earlier.LATEST, tmp_path_factory) as site:
        yield site


def change_python(host: Host) -> None:
    """Leave Kybern in the folder of another version. The borrowed libraries stand in for a package index."""
    host("""set -e; cd /opt/kybern/lib; own=$(echo python3.*); mv $own python3.9
        mkdir -p $own/site-packages; cp python3.9/site-packages/tested.pth $own/site-packages""")
    # Those libraries are built for the tests' Python, and are newer than the last release asks for.
    host(f"ln -sf {packages.PYTHON} /usr/local/bin/python3")
    host("grep -q no-deps /opt/kybern/pip.conf || echo 'no-deps = yes' >>/opt/kybern/pip.conf")
    assert "ModuleNotFoundError" in host.run("kybern --version").stderr


def test_up_repairs_stopped_and_running_machines_and_keeps_their_version(site: Site) -> None:
    laptop, m1, n1 = Laptop(site["laptop"]), site["m1"], site["n1"]
    released = m1("kybern --version")
    laptop("kubectl create configmap kept")
    for host in (m1, n1):
        change_python(host)
    # The machine's own repair would be quicker than the laptop's.
    m1("""set -e; cd /etc/systemd/system; mkdir kybern-repair.service.d
        printf '[Unit]\\nConditionPathExists=/absent\\n' >kybern-repair.service.d/off.conf; systemctl daemon-reload""")
    m1("systemctl stop kybern-{node,master,store}; systemctl start --no-block kybern-{store,master,node}")
    status = laptop.run("kybern cluster status").stdout
    assert status.count("its Python has changed") == status.count(released.split()[1]) == 2, status
    for command in ("up", "upgrade"):
        assert "m1: would be rebuilding" in laptop(f"kybern cluster {command} --dry-run")
    assert m1.run("kybern --version").returncode != 0

    assert "The cluster kybern is up." in laptop("kybern cluster up", timeout=900)
    assert m1("kybern --version") == n1("kybern --version") == released
    laptop("kubectl get configmap kept")
    assert "nothing was changed" in laptop("kybern cluster up")


def test_upgrade_repairs_first(site: Site) -> None:
    laptop, m1, n1 = Laptop(site["laptop"]), site["m1"], site["n1"]
    change_python(m1)
    assert "m1: saving a snapshot" in laptop("kybern cluster upgrade", timeout=900)
    assert m1("kybern --version") == n1("kybern --version") == laptop("kybern --version")
    until_serving(m1, 4)
