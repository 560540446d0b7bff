"""Three masters of 0.6.0 have plain Secrets. Upgrades and restores leave no plain copy, and lose no Secret."""

from __future__ import annotations

import base64
import json
import shlex
import shutil
from collections.abc import Iterable, Iterator

import pytest

from tests.lab.machines import credentials, earlier, packages
from tests.lab.machines.asking import ADMIN
from tests.lab.machines.hosts import Host, Site, admit, hosts, make_key, wait_for
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.team import PATIENT, shown
from tests.manual import session, typed

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(2400)]

# The last release that leaves Secrets unencrypted.
PLAIN = "1821643e"
MASTERS = {"m1": "192.168.1.11", "m2": "192.168.1.12", "m3": "192.168.1.13"}
RELEASED = "released/bin/python released/bin/kybern"
# The value of a Secret, its earlier value, that of a deleted Secret, and a part of the alerts' URL.
LIVE, *_ = WORDS = ("made-up-live", "made-up-earlier", "made-up-deleted", "made-up-url")
KEYS = ".kube/kybern-keys"


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    source = packages.checkout(tmp_path_factory.mktemp("checkout"))
    wheels = {"old": earlier.wheel(PLAIN, tmp_path_factory.mktemp("released")), "new": packages.build(source)}
    key, share = make_key(tmp_path_factory.mktemp("key")), tmp_path_factory.mktemp("share")
    for name, wheel in wheels.items():
        (share / name).mkdir()
        shutil.copy(wheel, share / name)
    share.chmod(0o755)
    addresses = {"outside": "192.168.1.1", **MASTERS, "laptop": "192.168.1.2"}
    binds = {share: "/srv/share", tmp_path_factory.mktemp("backup"): "/mnt/backup"}
    with hosts(tmp_path_factory.mktemp("hosts"), addresses, source, binds=binds) as site:
        laptop = Laptop(site["laptop"])
        laptop.set_up(key)
        shutil.copy(f"{key}.pub", laptop.home / ".ssh")
        shutil.copy(wheels["old"], laptop.home)
        laptop.install()
        laptop("echo 'StrictHostKeyChecking accept-new' >.ssh/config")
        for host in masters(site):
            equip(host, laptop)
        shown(laptop, f"kybern cluster up {' '.join(f'root@{each}' for each in MASTERS.values())} {PATIENT}")
        laptop("mv .local released")
        shutil.copy(wheels["new"], laptop.home)
        laptop.install()
        yield site


def masters(site: Site) -> list[Host]:
    return [site[name] for name in MASTERS]


def equip(host: Host, laptop: Laptop) -> None:
    packages.prepare(host)
    packages.add_clients(host)
    admit(host, laptop.home / ".ssh/id_ed25519")


def plain_copies(among: Iterable[Host]) -> list[str]:
    patterns = " ".join(f"-e {word} -e {base64.b64encode(word.encode()).decode().rstrip('=')[:-1]}" for word in WORDS)
    folders = "/var/lib/kybern /etc/kybern /var/cache/kybern-master /var/log"
    return [f"{h.name}:{file}" for h in among for file in h.run(f"grep -rlaF {patterns} {folders}").stdout.split()]


def password_through(master: Host) -> str:
    context = f"--context kubernetes-admin@kybern-{master.name}"
    master.wait_until(f"{ADMIN}kubectl {context} get secret db")
    return master(f"{ADMIN}kubectl {context} get secret db --output jsonpath={{.data.password}} | base64 -d")


def assert_encrypted(among: list[Host]) -> None:
    assert plain_copies(among) == []
    assert [password_through(master) for master in among] == [LIVE] * len(among)


def last_backup(laptop: Laptop) -> str:
    status = laptop("kubectl -n kube-system get configmap cluster-backup --output jsonpath={.data.status}")
    return str(json.loads(status)["id"])


def test_the_upgrade_leaves_no_plain_copy_and_saves_the_keys(site: Site) -> None:
    laptop, m1 = Laptop(site["laptop"]), site["m1"]
    laptop(f"""set -e; kubectl create secret generic db --from-literal=password=made-up-earlier
        kubectl patch secret db --patch '{{"stringData": {{"password": "{LIVE}"}}}}'
        kubectl create secret generic gone --from-literal=password=made-up-deleted; kubectl delete secret gone
        kubectl -n kube-system create secret generic receivers --from-literal=hook=json://127.0.0.1:9/made-up-url
        {RELEASED} config set volume_backup.destination=/mnt/backup alerts.secret=receivers
        {RELEASED} backup run""")
    (site["m1"].folder / "old-backup").write_text(last_backup(laptop))
    m1("kybern store snapshot save /srv/share/plain.snapshot")
    for host in masters(site):
        host(f"cp /srv/share/plain.snapshot /var/lib/kybern/store-copies/store-{host.name}-20200101T000000Z-1.snapshot")
        host.wait_until("test -e /etc/kybern/pki/alerts.copy")
    before = plain_copies([m1])
    assert all(any(place in file for file in before) for place in ("store/log/", "store-copies/", "alerts.copy"))

    assert "The Secrets are encrypted" in shown(laptop, "kybern cluster upgrade")
    assert_encrypted(masters(site))
    m1("for file in /var/lib/kybern/store-copies/*2020*; do kybern store snapshot verify $file; done")
    saved = laptop(f"stat --format '%a %n' {KEYS} {KEYS}/* {KEYS}/*/*").split()
    assert saved[::2] == ["700", "700", "600", "600", "600"]
    assert laptop(f"cat {KEYS}/*/backup-password-*").strip() == laptop("kybern backup password").strip()


def test_the_snapshot_of_the_upgrade_serves_a_downgrade(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    site["m1"]("cp /var/lib/kybern/before-upgrade/*.snapshot /srv/share/before.snapshot")
    assert "encrypt" not in shown(laptop, "kybern cluster upgrade --to /srv/share/old/*.whl --allow-downgrade")
    credentials.restore_snapshot(masters(site), "/srv/share/before.snapshot")
    assert_encrypted(masters(site))


def test_an_upgrade_without_ssh_encrypts_once_the_last_master_has_it(site: Site) -> None:
    for host in masters(site):
        host("sed -i /^encryption:/d /etc/kybern/master.yaml; rm /etc/kybern/pki/encryption.key")
        host("rm /var/lib/kybern/store-copies/*.snapshot")
    credentials.restore_snapshot(masters(site), "/srv/share/plain.snapshot")
    for number, host in enumerate(masters(site)):
        # The old masters must read what a new one writes.
        site["m1"](f"{ADMIN}kubectl create secret generic during-{number} --from-literal=password={LIVE}")
        site["m3"](f"{ADMIN}kubectl --context kubernetes-admin@kybern-m3 get secret during-{number}")
        host("kybern upgrade --here /srv/share/new/*.whl", timeout=900)
    wait_for(lambda: not plain_copies(masters(site)), 300)
    assert_encrypted(masters(site))
    said = shown(Laptop(site["laptop"]), "kybern cluster upgrade")
    assert "Every machine has" in said
    assert "The Secrets are encrypted" in said


def test_a_plain_snapshot_is_encrypted_after_its_restore(site: Site) -> None:
    credentials.restore_snapshot(masters(site), "/srv/share/plain.snapshot")
    wait_for(lambda: not plain_copies(masters(site)), 300)
    assert_encrypted(masters(site))


def test_a_rotation_keeps_the_earlier_key_and_encrypts_snapshots(site: Site) -> None:
    laptop = Laptop(site["laptop"])
    site["m2"]("cp /srv/share/plain.snapshot /var/lib/kybern/store-copies/store-m2-20200101T000000Z-1.snapshot")
    shown(laptop, typed("kybern cluster encrypt --rotate"))
    assert_encrypted(masters(site))
    assert len(laptop(f"ls {KEYS}/*/encryption-key-*").split()) == 2
    site["m1"](typed("sudo kybern encryption rewrite") + " && kybern store snapshot save /srv/share/rotated.snapshot")


def test_after_the_loss_of_all_machines_secrets_are_back_and_a_removed_user_is_not(site: Site) -> None:
    laptop, first = Laptop(site["laptop"]), site["m2"]
    laptop("set -e; kybern user add ada --role view -A; kybern backup password --change; kybern backup run")
    with_ada = last_backup(laptop)
    laptop("kybern user remove ada --yes")
    wait_for(lambda: last_backup(laptop) != with_ada, 300)
    secrets = "kubectl get secrets --all-namespaces --field-selector metadata.name!=volume-backup-password"
    secrets += " --output jsonpath='{.items[*].metadata.name} {.items[*].data}'"
    before = laptop(secrets)
    for host in masters(site):
        host.switch_off()
    first.address = "192.168.1.22"
    first.switch_on(new=True)
    wait_for(first.booted)
    equip(first, laptop)

    (restore,) = session("docs/tutorial.md", "Lose all machines")
    refusal = shown(laptop, f"mv {KEYS} away; {restore} </dev/null; code=$?; mv away {KEYS}; exit $code", fails=True)
    assert "no password for /mnt/backup is saved in" in refusal
    assert not (first.root / "opt/kybern/bin/kybern").exists()
    shown(laptop, f"{restore} </dev/null")
    assert laptop(f"{secrets} --context kybern-2") == before
    assert (
        "Unauthorized"
        in laptop.run(
            f"kubectl --kubeconfig ada.kubeconfig --server https://{first.address}:6443 get --raw /api"
        ).stderr
    )
    assert_encrypted([first])


def test_an_old_backup_is_encrypted_and_a_snapshot_needs_its_key(site: Site) -> None:
    laptop, spare = Laptop(site["laptop"]), site["m3"]
    site["m2"].switch_off()
    spare.address = "192.168.1.23"
    spare.switch_on(new=True)
    wait_for(spare.booted)
    equip(spare, laptop)
    old = shlex.quote((site["m1"].folder / "old-backup").read_text()[:8])
    shown(
        laptop, f"kybern cluster restore /mnt/backup root@{spare.address} --file drill.yaml --backup {old} </dev/null"
    )
    assert_encrypted([spare])

    spare("systemctl stop kybern-master kybern-store; rm -r /var/lib/kybern/store")
    refusal = spare.run("kybern store snapshot restore /srv/share/rotated.snapshot").stderr
    assert "are encrypted with the key secretbox/key-" in refusal
    assert not (spare.root / "var/lib/kybern/store").exists()
    laptop(f"scp -r {KEYS} root@{spare.address}:/srv/share")
    spare("kybern store snapshot restore /srv/share/rotated.snapshot && systemctl start kybern-store kybern-master")
    assert_encrypted([spare])
