"""docs/tutorial.md, typed on a laptop beside three hosts with systemd, with PostgreSQL, and with Pebble as the CA."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.lab.machines import packages, stand_ins
from tests.lab.machines.asking import ADMIN, assert_installed
from tests.lab.machines.hosts import CHECKOUT, admit, hosts, make_key, wait_for
from tests.lab.machines.laptop import Laptop
from tests.manual import session
from tests.pebble import pebble_in

pytestmark = [pytest.mark.lab, pytest.mark.timeout(2400)]

ADDRESSES = {
    "outside": "192.168.1.1",
    "m1": "192.168.1.11",
    "m2": "192.168.1.12",
    "m3": "192.168.1.13",
    "laptop": "192.168.1.2",
}
PASSWORD = "kybern backup password"
INSTALLED = (
    "kubectl get guests.example.org/first secret/sh.helm.release.v1.motto.v1 configmap/motto"
    " --output jsonpath='{.items[*].metadata.uid} {.items[*].data} {.items[*].spec}'"
)


@pytest.fixture
def equip(tmp_path_factory):
    """Gives machines what real ones would download: Kybern's libraries, and the images that they would pull."""
    images = stand_ins.write_archives(tmp_path_factory.mktemp("images"))

    def one(host):
        packages.prepare(host)
        for image in images:
            shutil.copy(image, host.root / CHECKOUT)
            host(f"docker load --input {image.name}")

    def several(machines):
        with ThreadPoolExecutor() as pool:
            list(pool.map(one, machines))

    return several


@pytest.fixture
def world(tmp_path_factory, equip):
    """A laptop with a clone and no wheel, and three machines without Kybern that share /mnt/backup."""
    source = packages.checkout(tmp_path_factory.mktemp("checkout"))
    key = make_key(tmp_path_factory.mktemp("key"))
    shared = {tmp_path_factory.mktemp("backup"): "/mnt/backup"}
    with hosts(tmp_path_factory.mktemp("hosts"), ADDRESSES, source, binds=shared) as machines:
        equip(machines.values())
        site = dict(machines)
        laptop = Laptop(site.pop("laptop"))
        laptop.host("rm -r /opt/kybern")
        laptop.set_up(key)
        shutil.copy(f"{key}.pub", laptop.home / ".ssh")
        laptop.clone()
        for host in site.values():
            admit(host, key)
        yield laptop, site


def fingerprint(laptop, site):
    """What a needless change would alter: the files, and the daemons' processes."""
    # Masters write their other files themselves, when they hear of a new one.
    files = "/etc/kybern/{pki,master.yaml,node.yaml} /opt/kybern/bin /etc/systemd/system/kybern-*"
    on_hosts = f"""find {files} -type f -printf '%p %T@\\n' | sort
        systemctl show --property=MainPID kybern-store kybern-master kybern-node"""
    return [laptop("stat --format '%n %i %y' .kube/config kybern-cluster.yaml"), *(h(on_hosts) for h in site.values())]


def make_the_cluster(laptop, site, settings):
    (up,) = session("docs/tutorial.md", "Make a cluster")
    assert "its host key is not known" in laptop.run(up).stderr
    up += " --accept-host-keys " + shlex.join(f"--set={pair}" for pair in settings)
    # One unfit machine, which also has a talkative shell.
    site["m3"]("echo 'echo Welcome; echo to m3 >&2' >/root/.bashrc; hostname m1")
    refused = laptop.run(up)
    assert "root@192.168.1.13: it has the same name as root@192.168.1.11" in refused.stderr, refused.stderr
    assert not any((host.root / "opt/kybern/bin/kybern").exists() for host in site.values())
    assert not (laptop.home / "kybern-cluster.yaml").exists()
    site["m3"]("hostname m3")

    print(laptop(up, timeout=900))
    for host in site.values():
        assert_installed(host, "store", "master", "node")
        assert host("kybern --version") == laptop("kybern --version")
        assert "--token " not in host("journalctl --identifier kybern-cluster")
    assert site["m1"]("kybern token list").splitlines()[1:] == []
    before = fingerprint(laptop, site)
    assert "nothing was changed" in laptop(up)
    assert fingerprint(laptop, site) == before


def test_from_an_image_to_https_an_update_a_restored_database_and_a_restored_cluster(world, equip, tmp_path):
    laptop, site = world
    m1 = site["m1"]
    build = " && ".join(session("docs/tutorial.md", "Install the client"))
    push, apply, write = session("docs/tutorial.md", "Run the application")
    with pebble_in(tmp_path, m1.outside(), ADDRESSES["outside"], site["m2"].address) as pebble:

        def curl(host, command="curl --fail https://guestbook.example.org/"):
            """As a visitor whose name server gives that host's address."""
            options = ["--silent", "--show-error", "--noproxy", "*", "--max-time", "30", "--cacert", str(pebble.root)]
            options += ["--resolve", f"guestbook.example.org:443:{host.address}"]
            line = m1.outside(*shlex.split(command), *options)
            return subprocess.run(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout

        laptop(build, timeout=900)
        # Whoever has only a wheel gets the same examples.
        laptop("kybern examples written && diff --recursive examples written")
        make_the_cluster(laptop, site, pebble.pairs[1:])
        print(laptop(push), laptop(apply))
        wait_for(lambda: all(curl(host) == "Guest book 1\n\n" for host in site.values()))
        assert curl(m1, write) == "Guest book 1\nfirst entry\n"

        answers = while_asking(laptop, " && ".join(session("docs/tutorial.md", "Update it")), site, curl)
        assert set(answers) == {"Guest book 1\nfirst entry\n", "Guest book 2\nfirst entry\n"}
        print(f"{len(answers)} requests during the update")

        for name in ("definition.yaml", "installed.yaml"):
            shutil.copy(Path(__file__).with_name(name), laptop.home)
        laptop("kubectl apply --filename definition.yaml")
        laptop.wait_until("kubectl get guests.example.org")
        laptop("kubectl apply --filename installed.yaml")
        laptop(" && ".join(session("docs/tutorial.md", "Back the data up")))
        # These hosts share a kernel without DRBD. tests/fault/replication has machines with it.
        (convert,) = session("docs/tutorial.md", "Keep the database on two machines")
        assert "needs two nodes with DRBD" in laptop.run(convert).stderr
        lost = site[laptop("kubectl get pod db-0 --output jsonpath={.spec.nodeName}")]
        lost.switch_off()
        survivor = next(host for host in site.values() if host is not lost)
        (restore,) = (line.replace("n2", lost.name) for line in session("docs/backup.md", "A lost node"))
        (remove,) = (line.replace("NODE", lost.name) for line in session("docs/tutorial.md", "Replace the machine"))
        laptop.wait_until(f"kybern why statefulset/db | grep -- '{restore}$'")
        laptop(restore)
        wait_for(lambda: curl(survivor) == "Guest book 2\nfirst entry\n")
        print(laptop(f"{remove} <<<{lost.name}"))
        assert f"node/{lost.name}" not in laptop("kubectl get nodes --output name")
        assert f"{lost.name}:" not in (laptop.home / "kybern-cluster.yaml").read_text()
        installed = laptop(INSTALLED)

    # Pebble is gone, so the certificate can only come from the backup.
    first, second = lose_all_machines(laptop, site, equip)
    wait_for(lambda: all(curl(host) == "Guest book 2\nfirst entry\n" for host in (first, second)))
    assert laptop(f"{INSTALLED} --server https://{first.address}:6443") == installed
    assert first(ADMIN + "kubectl get nodes --output name").split() == [f"node/{h.name}" for h in (first, second)]


def lose_all_machines(laptop, site, equip):
    """Returns two new machines with other addresses."""
    password = laptop(PASSWORD)
    for host in site.values():
        host.switch_off()
    first, second = site["m2"], site["m3"]
    first.address, second.address = "192.168.1.22", "192.168.1.23"
    for host in (first, second):
        host.switch_on(new=True)
    wait_for(lambda: first.booted() and second.booted())
    equip([first, second])
    packages.add_clients(first)
    for host in (first, second):
        admit(host, laptop.home / ".ssh/id_ed25519")
    (restore,) = session("docs/tutorial.md", "Lose all machines")
    output = laptop(f"{restore} --accept-host-keys </dev/null", timeout=900)
    print(output)
    assert "claim default/data-db-0: restored" in output
    assert password not in first("journalctl")
    packages.copy_program(first, second)
    laptop(f"kybern cluster add root@{second.address} --accept-host-keys", timeout=900)
    assert_installed(first, "store", "master", "node")
    return first, second


def while_asking(laptop, update, site, curl):
    """The answers of all hosts in turn, from before an update until its old pods are gone."""
    answers, done = [curl(site["m1"])], threading.Event()

    def ask():
        while not done.wait(0.1):
            answers.extend(curl(host) for host in site.values())

    with ThreadPoolExecutor() as pool:
        asking = pool.submit(ask)
        try:
            laptop(update)
            wait_for(lambda: "guestbook:1" not in laptop("kubectl get pods --output yaml"))
        finally:
            done.set()
        asking.result()
    return answers
