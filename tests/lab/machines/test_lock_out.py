"""An earlier release is upgraded from Bob's laptop. Then Ada's laptop is stolen (docs/certificates.md)."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.lab.machines import credentials, earlier, packages, sites
from tests.lab.machines.asking import ADMIN
from tests.lab.machines.from_laptop import kill, output_of, start
from tests.lab.machines.hosts import Site, wait_for
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.released_laptop import cluster_of
from tests.lab.machines.team import shown
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(1500)]


# Ada's laptop is a folder on Bob's.
ADA_SSH = "ssh -F none -oUserKnownHostsFile=.ssh/known_hosts -oBatchMode=yes -oIdentitiesOnly=yes -i ada/key"
USERS = "kybern user list"


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with cluster_of(earlier.LATEST, tmp_path_factory, {tmp_path_factory.mktemp("backup"): "/mnt/backup"}) as site:
        packages.add_clients(site["m1"])
        yield site


def test_the_upgrade_prints_the_notes_that_apply_and_saves_a_snapshot(site: Site) -> None:
    m1, laptop = site["m1"], Laptop(site["laptop"])
    m1(ADMIN + "kubectl create deployment web --image=none --replicas=0")
    m1(ADMIN + "kubectl label deployment web compose.kybern.io/project=shop")
    notes = shown(laptop, typed("kybern cluster upgrade --dry-run"))
    assert "Compose projects (shop)" in notes
    assert not [text for text in ("Ingress", "loadBalancerSourceRanges") if text in notes]
    assert not (m1.root / "var/lib/kybern/before-upgrade").exists()
    shown(laptop, "kybern cluster upgrade")
    m1("kybern store snapshot verify /var/lib/kybern/before-upgrade/*.snapshot")
    shown(laptop, "kybern cluster up")
    assert "root@192.168.1.101" in laptop.run("released/bin/python released/bin/kybern cluster status").stdout


def test_what_a_removed_user_has_made_is_refused(site: Site) -> None:
    credentials.removal_story(site["m1"])


def test_a_job_leaves_no_user_behind(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    before = laptop(USERS)
    laptop("kybern cluster up --kubeconfig job && kubectl --kubeconfig job get nodes")
    assert laptop(USERS) == before
    assert "visitor-" in before


def test_a_stolen_laptop_is_locked_out(site: Site) -> None:
    m1, n1, bob = site["m1"], site["n1"], Laptop(site["laptop"])
    stolen = bob("mkdir ada; ssh-keygen -q -t ed25519 -N '' -C ada@thinkpad -f ada/key; cat ada/key.pub").strip()
    for host in (m1, n1):
        host(f"echo '{stolen}' >>/root/.ssh/authorized_keys")
    m1("kybern user add ada-thinkpad-3f9a --role cluster-admin -A --out /var/ada.kubeconfig")
    bob(
        "kubectl create serviceaccount ci; kubectl create rolebinding ci --clusterrole=edit --serviceaccount=default:ci"
    )
    m1("mkdir /mnt/backup/old /mnt/backup/new")
    bob("kybern config set volume_backup.destination=/mnt/backup/old")
    password = bob("kybern backup password")
    credentials.make_every(m1, "/var/ada.kubeconfig", "/var/stolen", admin=True)
    assert credentials.accepted(m1, "/var/stolen", m1.address) == credentials.expected(admin=True)
    m1("kybern store snapshot save /var/yesterday.snapshot")
    for name, ssh in (("thief", ADA_SSH), ("colleague", "ssh")):
        bob.host(f"systemd-run --unit {name} {bob.line(f'exec {ssh} root@{n1.address} sleep 3000')}")
    n1.wait_until("test $(pgrep --count --exact --full 'sleep 3000') = 2")

    listed = shown(bob, typed("kybern cluster lock-out"), fails=True)
    assert "ada@thinkpad: root@m1, root@n1\n" in listed
    (own,) = re.findall(r"(SHA256:\S+).*\(this computer\)", listed)
    command = typed("kybern cluster lock-out ada-thinkpad-3f9a --ssh-key ada@thinkpad") + " --yes --pause 60"
    assert "you would be locked out" in shown(bob, f"{command} --ssh-key {own}", fails=True)
    unit = start(bob, command)
    wait_for(lambda: "Waiting 60 s" in output_of(bob) or "kybern: " in output_of(bob), 600)
    kill(bob, unit, "all")
    print(output_of(bob))
    assert [bob.host.run(f"systemctl is-active {name}").returncode == 0 for name in ("thief", "colleague")] == [0, 1]
    for host in (m1, n1):
        assert "Permission denied" in bob.run(f"{ADA_SSH} root@{host.address} true").stderr
    assert m1("kybern backup password") == password
    assert "backups are held" in shown(bob, "kybern backup run", fails=True)
    said = shown(bob, "kybern cluster lock-out --pause 60")

    assert credentials.accepted(m1, "/var/stolen", m1.address) == set()
    assert bob("kybern backup password") != password
    assert "backups are held" in shown(bob, "kybern backup run", fails=True)
    assert "backups are held" in bob.run("kybern status").stdout
    for advice in re.findall(r"^ +(kybern .*)$", said.partition("What only you can do")[2], re.MULTILINE):
        bob(advice.replace("=NEW", "=/mnt/backup/new"))
    bob("kubectl --kubeconfig default.ci.kubeconfig get secrets")

    credentials.restore_snapshot([m1], "/var/yesterday.snapshot")
    assert credentials.accepted(m1, "/var/stolen", m1.address) == set()
    bob.wait_until("kubectl get nodes")


def test_machines_whose_certificates_have_expired_come_back(site: Site) -> None:
    m1, n1, laptop = site["m1"], site["n1"], Laptop(site["laptop"])
    sites.carry_bundle(m1, n1, "-400d")
    n1("systemctl stop kybern-node; kybern certs renew --bundle n1.tar")
    m1("systemctl stop kybern-node kybern-master kybern-store")
    m1("faketime --exclude-monotonic -f -400d kybern certs renew")
    assert shown(laptop, "kybern cluster up").count("renewing its certificate") == 2
    laptop("kubectl wait --for=condition=Ready nodes --all")
