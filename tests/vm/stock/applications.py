"""Real applications on a fresh Debian 13: the tutorial's guest book, and PostgreSQL and nginx under `restricted`.

They go through an update, a backup, a restore and a reboot. The second story upgrades from the last release first.
"""

from __future__ import annotations

import re
import shlex
import tempfile
from pathlib import Path

from lab.paths import kybern_home
from tests.lab.machines import earlier, packages, stand_ins
from tests.manual import ROOT, session
from tests.pebble import pebble_in
from tests.vm import debian, kernels
from tests.vm.machine import ADDRESS, NEIGHBOUR, Machine
from tests.vm.stock import steps

_HARDENED = "kubectl --namespace hardened"
_MANIFEST = shlex.quote(str(Path(__file__).with_name("hardened.yaml")))
_CURL_OPTIONS = f"--silent --show-error --max-time 120 --cacert root.crt --resolve guestbook.example.org:443:{ADDRESS}"
_READ_GUEST_BOOK = f"curl --fail https://guestbook.example.org/ {_CURL_OPTIONS}"
_VISIT_NGINX = f"curl --fail --silent --show-error --max-time 120 --header 'Host: nginx.test' http://{ADDRESS}/"
_RELOAD_NGINX = f"{_HARDENED} exec deployment/nginx -- nginx -s reload"
# Before the update, and after it.
_FIRST_ROWS, _ALL_ROWS = 1000, 2000


def build_server_of_the_last_release(machine: Machine) -> None:
    steps.build_fresh_server(machine, earlier.LATEST)


def images_are_pushed(machine: Machine) -> None:
    system = debian.System(kybern_home() / "vm/systems/nginx", kernels.DEBIAN_13)
    system.bootstrap(("nginx",), then="true")
    for archive in (stand_ins.postgres(), stand_ins.guest_book(), stand_ins.nginx(system.root)):
        _push(machine, archive)


def _push(machine: Machine, archive: bytes) -> None:
    (machine.folder / "image.tar").write_bytes(archive)
    print(machine.outside("kybern image push --archive image.tar 2>&1"))


def the_guest_book_gets_https_and_an_entry(machine: Machine) -> None:
    _, apply, write = session("docs/tutorial.md", "Run the application")
    machine("; ".join(rule for rule in session("docs/firewall.md", "With ufw") if "80,443" in rule))
    machine.outside(f"ln -sfn {shlex.quote(str(ROOT / 'examples'))} examples")
    machine.set_clock()
    with pebble_in(machine.folder, machine.in_network(), NEIGHBOUR, ADDRESS) as pebble:
        machine.outside(f"kybern config set {shlex.join(pebble.pairs)}")
        machine.outside(apply)
        assert machine.wait_outside(_READ_GUEST_BOOK) == "Guest book 1\n\n"
    assert machine.outside(f"{write} {_CURL_OPTIONS}") == "Guest book 1\nfirst entry\n"


def hardened_applications_start(machine: Machine) -> None:
    machine.outside(f"kubectl apply --validate=false --filename {_MANIFEST}")
    _wait_for_hardened_applications(machine)
    status = machine.outside(f"{_HARDENED} exec postgres-0 -- busybox cat /proc/1/status /proc/1/attr/current")
    print(status.splitlines()[-1])
    assert "NoNewPrivs:\t1" in status
    assert "cri-containerd.apparmor.d" in status


def hardened_containers_can_send_signals(machine: Machine) -> None:
    _check_that_nginx_reloads(machine)
    # The backend wakes the checkpointer with a signal.
    _sql(machine, "CHECKPOINT")
    ended = machine.try_outside(f"{_HARDENED} exec postgres-0 -- sh -c 'sleep 600 & kill $!; wait $!'")
    assert ended.returncode == 143, ended


def no_container_has_crashed(machine: Machine) -> None:
    counts = machine.outside("kubectl get pods --all-namespaces --output jsonpath={..restartCount}")
    assert set(counts.split()) == {"0"}, counts


def cluster_upgrade_keeps_the_containers(machine: Machine) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        steps.install_client(machine, packages.build(packages.checkout(Path(scratch))))
    containers = "ctr --namespace k8s.io tasks list | grep RUNNING | sort"
    before = machine(containers)
    machine.set_clock()
    print(machine.outside("kybern cluster upgrade 2>&1"))
    assert machine("kybern --version") == machine.outside("kybern --version")
    assert machine(containers) == before


def a_container_of_the_last_release_restarts_after_a_crash(machine: Machine) -> None:
    pod = f"{_HARDENED} get pods --selector app=nginx --output"
    uid = machine.outside(f"{pod} jsonpath={{..metadata.uid}}")
    machine("pkill --signal KILL --exact nginx")
    machine.wait_outside(f"{pod} 'jsonpath={{..restartCount}} {{..ready}}' | grep -x '1 true'")
    assert machine.outside(f"{pod} jsonpath={{..metadata.uid}}") == uid
    _check_that_nginx_reloads(machine)


def rows_are_written(machine: Machine) -> None:
    machine.wait_outside(_psql("SELECT 1"))
    _insert_rows(machine, 1, _FIRST_ROWS)


def all_applications_are_updated(machine: Machine) -> None:
    _push(machine, stand_ins.guest_book(2))
    _, _, set_image, wait = session("docs/tutorial.md", "Update it")
    machine.outside(f"{set_image}; {wait}")
    machine.outside(f"{_HARDENED} set env statefulset/postgres deployment/nginx VERSION=2")
    _wait_for_hardened_applications(machine)
    # After a kill, PostgreSQL would say that it was interrupted.
    assert "database system was shut down at" in machine.outside(f"{_HARDENED} logs postgres-0")
    machine.wait_outside(_psql("SELECT 1"))
    _insert_rows(machine, _FIRST_ROWS + 1, _ALL_ROWS)


def all_rows_are_there(machine: Machine) -> None:
    assert machine.wait_outside(_READ_GUEST_BOOK) == "Guest book 2\nfirst entry\n"
    found = machine.wait_outside(_psql("SELECT count(*), min(number), max(number) FROM numbers"))
    assert found == f"{_ALL_ROWS}|1|{_ALL_ROWS}\n"


def a_backup_is_made(machine: Machine) -> None:
    all_rows_are_there(machine)
    machine("mkdir -p /mnt/backup")
    output = machine.outside(f"exec 2>&1; {'; '.join(session('docs/tutorial.md', 'Back the data up'))}")
    print(output)
    for name in ("default/data-db-0", "hardened/data-postgres-0", "cluster"):
        assert re.search(rf"{name}: backup \w+ is in /mnt/backup", output)


def deleted_rows_are_restored(machine: Machine) -> None:
    _sql(machine, "DELETE FROM numbers")
    machine.outside("kubectl exec db-0 -- psql --username=postgres --command='DELETE FROM entries'")
    assert machine.outside(_READ_GUEST_BOOK) == "Guest book 2\n\n"
    for claim in ("data-db-0", "data-postgres-0 --namespace hardened"):
        print(machine.outside(f"kybern backup volume restore {claim} --overwrite 2>&1"))
    all_rows_are_there(machine)


def the_machine_reboots(machine: Machine) -> None:
    # The connection may break before the command has returned.
    machine.try_outside("ssh vm systemctl reboot")
    machine.wait_until_off()
    machine.power_on()


def the_applications_work_after_the_reboot(machine: Machine) -> None:
    all_rows_are_there(machine)
    hardened_containers_can_send_signals(machine)


def apparmor_has_denied_nothing(machine: Machine) -> None:
    """The journal has the lines of all boots."""
    lines = machine("journalctl --output cat _TRANSPORT=kernel + _TRANSPORT=audit | grep apparmor=").splitlines()
    assert any("profile_load" in line for line in lines)
    assert [line for line in lines if "DENIED" in line] == []


def _wait_for_hardened_applications(machine: Machine) -> None:
    for workload in ("statefulset/postgres", "deployment/nginx"):
        machine.outside(f"{_HARDENED} rollout status {workload} --timeout 25m")


def _check_that_nginx_reloads(machine: Machine) -> None:
    worker = machine.wait_outside(_VISIT_NGINX).strip()
    machine.outside(_RELOAD_NGINX)
    machine.wait_outside(f"{_VISIT_NGINX} | grep worker | grep -vx {shlex.quote(worker)}")


def _psql(statement: str) -> str:
    return f"{_HARDENED} exec postgres-0 -- psql --no-align --tuples-only --command {shlex.quote(statement)}"


def _sql(machine: Machine, statement: str) -> None:
    machine.outside(_psql(statement))


def _insert_rows(machine: Machine, first: int, last: int) -> None:
    _sql(machine, f"INSERT INTO numbers SELECT generate_series({first}, {last})")


_DEPLOY = (
    steps.the_node_has_got_containerd,
    images_are_pushed,
    the_guest_book_gets_https_and_an_entry,
    hardened_applications_start,
    rows_are_written,
    no_container_has_crashed,
)
_OPERATE = (
    hardened_containers_can_send_signals,
    all_applications_are_updated,
    a_backup_is_made,
    deleted_rows_are_restored,
    the_machine_reboots,
    the_applications_work_after_the_reboot,
    steps.crun_fails_its_trial_so_pods_run_with_runc,
    apparmor_has_denied_nothing,
)
APPLICATIONS: tuple[steps.Step, ...] = (
    steps.build_fresh_server,
    steps.the_machine_is_stock,
    steps.cluster_up,
    *_DEPLOY,
    *_OPERATE,
)
UPGRADED: tuple[steps.Step, ...] = (
    build_server_of_the_last_release,
    steps.the_machine_is_stock,
    steps.cluster_up,
    *_DEPLOY,
    cluster_upgrade_keeps_the_containers,
    a_container_of_the_last_release_restarts_after_a_crash,
    *_OPERATE,
)
