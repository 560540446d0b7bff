"""A story: three masters and a node go through hung daemons, a power cut, lost masters and a restored snapshot."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab.machines import packages, sites
from tests.lab.machines.asking import (
    ADMIN,
    WAIT,
    answers,
    assert_installed,
    containers,
    join_line,
    until_serving,
)
from tests.lab.machines.hosts import CHECKOUT, Site, wait_for
from tests.manual import ROOT, session, typed
from tests.transcripts import Command, File, shows, steps

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1200)]


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The cluster, with the example running."""
    with sites.booted(tmp_path_factory, "m1", "m2", "m3", "n1") as site:
        m1, m2, m3, n1 = site.values()
        sites.install(n1, m1, m2, m3)
        output = m1(f"kybern init --name m1 --address {m1.address}")
        m2(join_line(output, "master"))
        m3(join_line(output, "master"))
        n1(join_line(output, "node"))
        until_serving(m1, 7)
        m1(ADMIN + "kubectl create configmap early")
        # More pods would only have to be started again after each failure.
        m1(ADMIN + "sed 's/replicas: 4/replicas: 1/' examples/hello.yaml | kubectl apply --filename -")
        wait_for(lambda: answers(n1))
        yield site


def test_kubectl_has_a_context_for_each_master(site: Site) -> None:
    assert site["m3"](" && ".join(session("docs/reference/on-a-server.md", "kubectl"))).count("\nn1 ") == 2


def test_the_guide_on_grpcurl_etcdctl_and_python_works_on_a_master(site: Site) -> None:
    master, commands = site["m1"], session("docs/grpc.md", "On a master")
    master(" && ".join(commands))

    set_up = " && ".join(command for command in commands if not command.startswith("grpcurl "))
    for step in steps((ROOT / "docs/grpc.md").read_text()):
        if isinstance(step, File):
            (master.root / "root" / step.name).write_text(step.text)
        elif isinstance(step, Command):
            printed = master(f"{set_up} && cd /root && {step.line}")
            assert shows(step.output, printed), f"$ {step.line}\n{printed}"


def test_daemons_that_are_killed_or_hang_are_started_again(site: Site) -> None:
    # Other pods leave a node whose agent is silent for as long as the watchdog takes.
    stays = json.dumps({"spec": {"nodeName": "n1", "tolerations": [{"operator": "Exists"}]}})
    site["m1"](ADMIN + f"kubectl run steady --image=kybern/hello:1 --overrides='{stays}'")
    wait_for(lambda: len(containers(site["n1"], "steady")) == 2)
    before = containers(site["n1"], "steady")

    def hurt(name: str, unit: str, signal: str) -> None:
        host = site[name]
        pid = host(f"systemctl show --property=MainPID --value {unit}").strip()
        assert pid != "0"
        host(f"kill -{signal} {pid}")
        shown = f"systemctl show --property=MainPID --value {unit}; systemctl is-active {unit}"
        wait_for(lambda: (now := host.run(shown).stdout.split())[0] != pid and now[1] == "active")

    for master, signal in (("m1", "STOP"), ("m2", "KILL")):
        with ThreadPoolExecutor() as pool:
            list(pool.map(hurt, (master, master, "n1"), ("kybern-store", "kybern-master", "kybern-node"), [signal] * 3))
    site["n1"]("systemctl restart docker")
    until_serving(site["m3"], 7)
    assert containers(site["n1"], "steady") == before
    wait_for(lambda: answers(site["n1"]))


def test_all_hosts_lose_power_and_come_back(site: Site) -> None:
    for host in site.values():
        host.switch_off()
    for host in site.values():
        host.switch_on()
    for host in site.values():
        wait_for(host.booted)
    until_serving(site["m2"], 7)
    wait_for(lambda: answers(site["n1"]))


def test_the_first_master_is_lost_for_good_and_replaced(site: Site) -> None:
    m1, m2 = site["m1"], site["m2"]
    m1.switch_off()
    m1.switch_on(new=True)
    wait_for(m1.booted)
    sites.equip(m1)
    until_serving(m2, 5, down=2)
    m2("echo m1 | " + typed("sudo kybern master remove NAME", NAME="m1"))
    packages.copy_program(m2, m1)
    m1.timed(join_line(m2(typed("kybern token create --master")), "master"))
    until_serving(m1, 7)
    assert_installed(m1, "store", "master")


def test_certificates_are_renewed_also_after_they_have_expired(site: Site) -> None:
    m3, n1 = site["m3"], site["n1"]
    before = n1("cat /etc/kybern/pki/node.crt")
    n1(typed("sudo kybern certs renew"))
    assert n1("cat /etc/kybern/pki/node.crt") != before
    assert "kybern-renew.timer" in n1(typed("systemctl list-timers kybern-renew"))
    long_ago = "faketime --exclude-monotonic -f -400d kybern certs"
    m3(f"{long_ago} node n1 --address {n1.address} --out n1.tar && {long_ago} renew")
    shutil.copy(m3.root / CHECKOUT / "n1.tar", n1.root / CHECKOUT)
    n1("kybern certs renew --bundle n1.tar")
    assert n1.run("systemctl kill --signal KILL kybern-node; systemctl restart kybern-node").returncode != 0
    assert m3.run("systemctl restart kybern-store kybern-master").returncode != 0
    m3(typed("sudo kybern certs renew"))
    # The store comes back by itself, as it does when a wrong clock is set.
    m3.wait_until("systemctl is-active kybern-store")
    m3(typed("sudo systemctl start kybern-store kybern-master"))
    until_serving(m3, 6, down=1)
    # A node's name is free once the masters have noticed that it is gone.
    m3(f"{WAIT} node/n1 --for=condition=Ready=Unknown")
    n1(join_line(m3(typed("sudo kybern token create")), "node") + " --force")
    until_serving(m3, 7)
    assert_installed(n1, "node")


def test_one_master_continues_when_the_majority_is_lost(site: Site) -> None:
    m1 = site["m1"]
    assert "nothing to recover" in m1.run(typed("sudo kybern master recover")).stderr
    for name in ("m2", "m3"):
        site[name].switch_off()
    m1("echo m1 | " + typed("sudo kybern master recover"))
    until_serving(m1, 3)
    assert "/early" in m1(ADMIN + "kubectl get configmaps --output name")


def test_an_encrypted_backup_is_verified_and_restored(site: Site) -> None:
    m1 = site["m1"]
    m1(ADMIN + "kubectl create secret generic before-the-copy --from-literal=a=b")
    m1(typed("sudo kybern store snapshot save now.snapshot"))
    m1(typed("sudo kybern store snapshot list"))
    assert "can be restored" in m1(typed("sudo kybern store snapshot compare") + " now.snapshot")
    m1(ADMIN + "kubectl create secret generic after-the-copy")
    for command in session("docs/reference/on-a-server.md", "Restore a snapshot"):
        m1(command.replace("FILE", "now.snapshot"))
    m1(typed("sudo systemctl start kybern-store kybern-master"))
    until_serving(m1, 3)
    assert m1(ADMIN + "kubectl get secrets --output name").split() == ["secret/before-the-copy"]


def test_nothing_is_left_on_lost_and_restored_masters(site: Site) -> None:
    m2, m3 = site["m2"], site["m3"]
    m2.switch_on()
    wait_for(m2.booted)
    m2(typed("sudo kybern reset") + " --yes")
    assert not (m2.root / "etc/kybern/cluster.yaml").exists()
    m3.switch_on()
    wait_for(m3.booted)
    sites.assert_purge_leaves_nothing(site)
