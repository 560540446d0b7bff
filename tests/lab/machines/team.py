"""A team's first year, with no command typed on a server. Run by hand, as root, with `minio` on the PATH:

    .venv/bin/python -m tests.lab.machines.team [--steps N]

Ada and Bob have a laptop each, and CI has only a kubeconfig. The servers have a public and a private address, and the
laptops reach only the public ones. The cluster begins with the latest release. Its database gets a row after each step,
and must keep them all.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from tests.lab import s3
from tests.lab.machines import earlier, packages, stand_ins
from tests.lab.machines.from_laptop import kill, next_version, output_of, start
from tests.lab.machines.hosts import CHECKOUT, Host, admit, hosts, make_key, wait_for
from tests.lab.machines.laptop import Laptop
from tests.manual import session, typed

ADDRESSES = {
    "outside": "203.0.113.254",
    "ada": "203.0.113.101",
    "bob": "203.0.113.102",
    **{f"m{number}": f"203.0.113.{number}" for number in (1, 2, 3)},
}
ENDPOINT = "https://api.example.org:6443"
BUCKET = "s3:http://203.0.113.254:9000/backups"
KEYS = "AWS_ACCESS_KEY_ID=team AWS_SECRET_ACCESS_KEY=team-secret"
SQL = "kubectl exec db-0 -- psql --username=postgres --tuples-only --no-align --command"
CI = "kubectl --kubeconfig ci.kubeconfig get statefulset db"
AUDIT = """
audit_policy:
  apiVersion: audit.k8s.io/v1
  kind: Policy
  rules: [{level: Metadata, verbs: [get], resources: [{group: apps, resources: [statefulsets]}]}]
"""
PATIENT = "--set node_grace_period=60 --set leader_lease=20"
TIMEOUT = 1800


@dataclass
class Team:
    """The machines, and what the steps hand on."""

    ada: Laptop
    bob: Laptop
    servers: dict[str, Host]
    key: Path
    images: list[Path]
    # The latest release, this checkout, and a later build.
    wheels: dict[str, Path]
    rows: list[str] = field(default_factory=list)

    def rent(self, name: str, number: int = 0) -> None:
        """Do what a provider does to a server. With a number, it is a new machine at that address."""
        host = self.servers[name]
        if number:
            host.switch_off()
            host.address = f"203.0.113.{number}"
            host.switch_on(new=True)
            wait_for(host.booted)
        admit(host, self.key)
        packages.prepare(host)
        host(f"ip address add 10.0.0.{host.address.rpartition('.')[2]}/24 dev eth0 label eth0:1")
        host(f"ip route add default via {ADDRESSES['outside']}")
        shutil.copy(self.images[-1], host.root / CHECKOUT)
        host(f"docker load --input {self.images[-1].name}")

    def install(self, laptop: Laptop, version: str) -> None:
        laptop("rm -rf .local")
        shutil.copy(self.wheels[version], laptop.home)
        laptop.install()

    def set_dns(self, *numbers: int) -> None:
        """Let the endpoint's name lead to these servers."""
        for laptop in (self.ada, self.bob):
            records = "".join(f"203.0.113.{number} api.example.org\n" for number in numbers)
            (laptop.host.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{records}")

    def check_rows(self, options: str = "") -> None:
        select = f"{SQL.replace('kubectl', f'kubectl {options}')} 'select * from steps'"
        self.ada.wait_until(select)
        assert self.ada(select).split() == self.rows

    def add_row(self, row: str) -> None:
        self.check_rows()
        self.ada(f"""{SQL} "insert into steps values ('{row}')" """)
        self.rows.append(row)


def shown(laptop: Laptop, command: str, *, fails: bool = False) -> str:
    """Type a command, and print and return all that it says."""
    done = laptop.run(f"exec 2>&1; {command}", TIMEOUT)
    print(f"{laptop.host.name}$ {command}\n{done.stdout}", flush=True)
    assert bool(done.returncode) == fails
    return done.stdout


def one_machine_of_the_latest_release(team: Team) -> None:
    ada = team.ada
    team.install(ada, "released")
    shown(ada, f"kybern cluster up root@203.0.113.1 --network 10.0.0.0/24 --set event_ttl=7200 {PATIENT}")
    team.bob("touch kybern-cluster.yaml")
    shutil.copy(ada.home / "kybern-cluster.yaml", team.bob.home)
    # The tutorial's Secret and database.
    ada("awk '/^---/ && ++n == 2 {exit} 1' examples/tutorial/guestbook.yaml | kubectl apply --filename -")
    ada.wait_until(f"{SQL} 'select 1'")
    ada(f"{SQL} 'create table steps (name text)'; cp .kube/config released.kubeconfig")


def a_new_client_and_an_upgrade(team: Team) -> None:
    for laptop in (team.ada, team.bob):
        team.install(laptop, "current")
    assert "nothing was changed" in shown(team.ada, "kybern cluster up")
    shown(team.ada, typed("kybern cluster upgrade"))
    team.check_rows("--kubeconfig released.kubeconfig")


def three_machines_behind_one_name(team: Team) -> None:
    ada, bob = team.ada, team.bob
    unit = start(ada, "kybern cluster add root@203.0.113.2 root@203.0.113.3 --set event_ttl=600")
    wait_for(lambda: "installing Kybern" in output_of(ada))
    assert "has been setting machines up" in shown(bob, "kybern cluster up", fails=True)
    kill(ada, unit, "main")
    team.set_dns(1, 2, 3)
    shown(ada, typed("kybern cluster up --endpoint https://api.example.org:6443"))
    assert ENDPOINT in ada("kubectl config view --minify")
    # With --server, kubectl checks the certificate against that name or address.
    for server in (ENDPOINT, "https://203.0.113.1:6443", "https://203.0.113.3:6443"):
        ada(f"kubectl --server {server} get nodes")
    assert "m3 is in the cluster too" in shown(bob, "kybern cluster up")
    assert bob("kybern config get event_ttl").startswith("600")


def an_audit_log_and_a_colleague_who_leaves(team: Team) -> None:
    ada = team.ada
    ada(f"echo '{AUDIT.replace('Metadata', 'Wrong')}' >>kybern-cluster.yaml")
    assert "previous configuration" in shown(ada, "kybern cluster up", fails=True)
    shown(ada, "sed -i s/Wrong/Metadata/ kybern-cluster.yaml; kybern cluster up")
    for name in ("ci", "eve"):
        shown(ada, f"kybern user add {name} --role edit -n default --out {name}.kubeconfig")
    ada.wait_until(eve := CI.replace("ci.", "eve."))
    shown(ada, typed("kybern user remove ada --yes", ada="eve"))
    ada.wait_until(f"! {eve}")
    events = map(json.loads, ada(typed("kybern cluster logs --of audit")).splitlines())
    assert any("eve" in event["user"].get("username", "") for event in events)
    assert "kybern-master" in shown(ada, typed("kybern cluster logs m1 --of master --tail 20"))


def the_first_master_is_replaced(team: Team) -> None:
    ada, bob = team.ada, team.bob
    (secret,) = session("docs/backup.md", "Destinations")
    ada(secret.replace("=ID", "=team").replace("=KEY", "=team-secret"))
    shown(ada, f"kybern config set volume_backup.destination={BUCKET}")
    assert "moving default/data-db-0" in shown(ada, f"{typed('kybern cluster remove m3', m3='m1')} <<<m1")
    ada(CI)
    assert "m1 has left the cluster" in shown(bob, "kybern cluster up")
    assert bob("kubectl get nodes --output name").split() == ["node/m2", "node/m3"]
    shown(bob, "kybern cluster add m4=root@203.0.113.1")


def the_cas_are_replaced(team: Team) -> None:
    ada, bob = team.ada, team.bob
    shown(ada, f"{typed('kybern cluster replace-ca')} --pause 60 <<<kybern")
    shown(ada, "kubectl --kubeconfig released.kubeconfig --insecure-skip-tls-verify get nodes", fails=True)
    assert "context kybern into" in shown(bob, "kybern cluster up")
    bob("kubectl get nodes")
    assert "logged in" in shown(ada, f"{CI} --insecure-skip-tls-verify", fails=True)
    shown(ada, "kybern user renew ci --force")
    ada(CI)


def the_quorum_is_lost(team: Team) -> None:
    ada = team.ada
    assert "nothing to recover" in shown(ada, "kybern cluster recover --yes", fails=True)
    survivor = ada("kubectl get pod db-0 --output jsonpath={.spec.nodeName}")
    for name in team.servers.keys() - {survivor}:
        team.servers[name].switch_off()
    team.set_dns(int(survivor[1]))
    for advice in shown(ada, f"{typed('kybern cluster recover')} <<<kybern").splitlines()[-2:]:
        shown(ada, f"{advice} --yes")


def a_drill(team: Team) -> None:
    ada = team.ada
    shown(ada, f"{typed('kybern backup run')} && {typed('kybern backup password')} >password")
    team.rent("m1", 9)
    drill = typed("kybern cluster restore /mnt/backup root@203.0.113.9 --file drill.yaml")
    drill = f"{KEYS} {drill.replace('/mnt/backup', BUCKET)}"
    assert "does not open" in shown(ada, f"{drill} --password-file <(echo wrong)", fails=True)
    assert "It is a drill" in shown(ada, f"{drill} <password")
    team.check_rows("--context kybern-2")
    assert "default/data-db-0" in shown(ada, f"{typed('kybern cluster destroy --file drill.yaml')} <<<kybern")
    assert "kybern-2" not in ada("kubectl config get-contexts")


def all_machines_are_lost(team: Team) -> None:
    ada = team.ada
    shown(ada, "kybern backup run")
    restore = typed("kybern cluster restore /mnt/backup root@192.168.1.22 --take-over")
    restore = f"{KEYS} {restore.replace('/mnt/backup', BUCKET).replace('192.168.1.22', '203.0.113.9')} <password"
    assert "still has the master" in shown(ada, restore, fails=True)
    team.servers["m3"].switch_off()
    team.rent("m2", 10)
    assert "kybern cluster restore" in shown(ada, "kybern cluster up", fails=True)
    shown(ada, f"{restore} root@203.0.113.10 --endpoint {ENDPOINT}")
    team.set_dns(9)
    # Kubeconfigs with the endpoint work on.
    team.bob("kubectl get nodes")
    ada(CI)
    ada("kubectl config use-context kybern-2; kubectl --server https://203.0.113.9:6443 get nodes")
    shown(team.bob, "rm kybern-cluster.yaml; " + typed("kybern cluster up root@203.0.113.1").replace("113.1", "113.9"))


def an_upgrade_and_back(team: Team) -> None:
    shutil.copy(team.wheels["later"], team.ada.home)
    assert "pods evicted" in shown(team.ada, "kybern cluster upgrade --drain --to kybern-*.whl")
    assert "--allow-downgrade" in shown(team.bob, "kybern cluster upgrade", fails=True)
    shutil.copy(team.wheels["current"], team.bob.home)
    shown(team.bob, typed("kybern cluster upgrade --to OLD --allow-downgrade", OLD="kybern-*.whl"))


STEPS = (
    one_machine_of_the_latest_release,
    a_new_client_and_an_upgrade,
    three_machines_behind_one_name,
    an_audit_log_and_a_colleague_who_leaves,
    the_first_master_is_replaced,
    the_cas_are_replaced,
    the_quorum_is_lost,
    a_drill,
    all_machines_are_lost,
    an_upgrade_and_back,
)


@contextlib.contextmanager
def world() -> Iterator[Team]:
    """Two laptops, three servers without Kybern, and an S3 server."""
    with tempfile.TemporaryDirectory() as scratch, tempfile.TemporaryDirectory() as place:
        folder = Path(scratch)
        for name in ("released", "later", "given", "buckets/backups"):
            (folder / name).mkdir(parents=True)
        current = packages.build(packages.checkout(folder / "current"))
        next_version(current, folder / "later")
        wheels = {
            "released": earlier.wheel(earlier.LATEST, folder / "released"),
            "current": current,
            "later": folder / "later" / current.name,
        }
        shutil.copytree(folder / "current/examples", folder / "given/examples")
        with hosts(Path(place), ADDRESSES, folder / "given") as machines, s3_server(machines["ada"], folder):
            servers = dict(machines)
            ada, bob = Laptop(servers.pop("ada")), Laptop(servers.pop("bob"))
            team = Team(ada, bob, servers, make_key(folder), stand_ins.write_archives(folder), wheels)
            for laptop in (ada, bob):
                laptop.set_up(team.key)
                laptop("echo 'StrictHostKeyChecking accept-new' >.ssh/config")
            for name in servers:
                team.rent(name)
            yield team


def s3_server(beside: Host, folder: Path) -> contextlib.AbstractContextManager[None]:
    """MinIO, on the hosts' bridge."""
    return s3.server(f"{ADDRESSES['outside']}:9000", folder, beside.outside())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=len(STEPS), help="end the cluster after so many steps")
    options = parser.parse_args()
    with world() as team:
        for step in STEPS[: max(options.steps, 2)]:
            step(team)
            team.add_row(step.__name__)
        assert "default/data-db-0" in shown(team.ada, f"{typed('kybern cluster destroy')} <<<kybern")


if __name__ == "__main__":
    main()
