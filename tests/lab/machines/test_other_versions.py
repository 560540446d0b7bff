"""This client manages machines of the last release and upgrades them. Then the released client manages them."""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from tests.lab.machines import earlier, packages
from tests.lab.machines.hosts import CHECKOUT, Site
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.released_laptop import ADDRESSES, cluster_of
from tests.lab.machines.team import shown
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(1500)]


RELEASED = "released/bin/python released/bin/kybern"
ADD = f"cluster add root@{ADDRESSES['n1']}"


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with cluster_of(earlier.LATEST, tmp_path_factory) as site:
        yield site


def test_released_machines_are_asked_and_removed(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    assert "(this computer)" in shown(laptop, "kybern cluster lock-out", fails=True)
    assert "API does not answer" not in shown(laptop, "kybern cluster destroy --dry-run --keep-volumes")
    said = shown(laptop, "kybern cluster remove n1 --yes")
    assert "n1: moving its pods" in said
    assert "may still work" not in said


def test_the_upgraded_master_lets_a_node_join(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    assert "m1: from 0.6.0+" in shown(laptop, "kybern cluster upgrade")
    shown(laptop, f"kybern {ADD}")
    assert "(this computer)" in shown(laptop, "kybern cluster lock-out", fails=True)
    assert "API does not answer" not in shown(laptop, "kybern cluster destroy --dry-run --keep-volumes")
    assert site["n1"]("ls /opt").split().count("kybern.previous") == 0


def test_the_step_of_a_finding_works_on_the_laptop(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    restart = typed("kybern cluster exec --all -- systemctl restart kybern-node")
    assert restart in laptop("kybern config set node_port_last=32000")
    step = restart.replace("--all", "n1")
    laptop.wait_until(f"kybern status | grep -F '{step}'")
    laptop.wait_until(f"kybern why node/n1 | grep -F '{step}'")
    shown(laptop, step)
    laptop.wait_until(f"! kybern status | grep -F '{step}'")
    shown(laptop, restart)
    laptop.wait_until("kybern status && ! kybern status | grep SettingsPending")
    assert "SchedulingDisabled" in shown(
        laptop, "kybern cluster exec n1 -- kybern reset --drain-only; kubectl get nodes"
    )


def test_a_command_gets_input_and_runs_only_in_its_own_cluster(site: Site) -> None:
    laptop, write = Laptop(site["laptop"]), "echo {} | kybern cluster exec {} -- tee /root/note"
    shown(laptop, write.format("kept", "--all --stdin"))
    assert "give --stdin" in shown(laptop, write.format("lost", "n1"), fails=True)
    laptop("sed 's/ id=/ id=other/' kybern-cluster.yaml >other.yaml")
    assert "n1 is in another cluster" in shown(laptop, write.format("lost", "n1 --stdin -f other.yaml"), fails=True)
    assert [site[name]("cat /root/note") for name in ("m1", "n1")] == ["kept\n", "kept\n"]


def test_a_full_disk_is_cleared_from_the_laptop(site: Site) -> None:
    laptop, n1 = Laptop(site["laptop"]), site["n1"]
    n1("mount -t tmpfs -o size=2m disk /tmp && mount --bind /tmp /var/tmp && fallocate -l 2MiB /tmp/large")
    try:
        assert "100%" in shown(laptop, "kybern cluster exec n1 -- df -h /tmp")
        shown(laptop, "kybern cluster exec n1 -- rm /tmp/large")
    finally:
        n1("umount --lazy /var/tmp /tmp")


def test_the_released_client_still_manages_the_machines(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    shown(laptop, f"{RELEASED} cluster up")
    assert "API does not answer" not in shown(laptop, f"{RELEASED} cluster destroy --dry-run --keep-volumes")
    assert "n1: moving its pods" in shown(laptop, f"{RELEASED} cluster remove n1 --yes")


def test_a_machine_that_got_only_the_wheel_can_uninstall_it(site: Site) -> None:
    assert "Removed, with" in site["n1"](typed("sudo bash /opt/kybern/share/kybern/uninstall.sh --purge"))
    assert site["n1"]("find /opt /usr/local/bin /etc/systemd/system -maxdepth 1 -name 'kybern*'") == ""


def test_the_installer_keeps_the_version_that_has_served_last(site: Site) -> None:
    m1, kept = site["m1"], "/opt/kybern.previous"

    def install(build: str) -> None:
        source = m1.root / CHECKOUT
        packages.edited(next(source.glob(packages.WHEEL)), source, {"kybern/BUILD": build})
        m1(f"{typed('sudo deploy/install.sh')} kybern-*.whl", timeout=600)

    install("second")
    assert ".yaml" not in m1(f"ls {kept}/settings")
    m1("systemctl restart kybern-store kybern-master kybern-node")
    m1.wait_until("test $(kybern status | grep -c 'Serving.*+second') = 3")
    install("third")
    assert m1(f"{kept}/bin/python {kept}/bin/kybern --version").strip().endswith("+second")
    m1(f"rm -r {kept}; deploy/install.sh kybern-*.whl && test ! -e {kept}", timeout=600)


def test_a_master_without_a_majority_says_how_far_its_log_goes(site: Site) -> None:
    m1 = site["m1"]
    assert "has a majority" in m1.run("kybern call log-position").stderr
    m1("systemctl stop kybern-store")
    assert min(json.loads(m1("kybern call log-position")).values()) > 0
    m1("systemctl is-active kybern-store && systemctl is-active kybern-master")
