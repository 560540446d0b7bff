"""docs/reboots.md, typed on three hosts with systemd that are masters and nodes, while visitors ask a Deployment.

It takes too long for CI:

    pytest -s tests/lab/machines/reboots.py
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.lab.machines import packages
from tests.lab.machines.asking import ADMIN, join_line, until_serving
from tests.lab.machines.hosts import CHECKOUT, Host, Site, hosts
from tests.lab.visitors import PROGRAM, visited
from tests.manual import session, typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(2400)]

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "m2": "192.168.1.12", "m3": "192.168.1.13"}
BALANCER = "192.168.1.240"
# Of systemd-nspawn with --keep-unit, when its host reboots.
REBOOT_EXIT_CODE = 133


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """The cluster, with two replicas behind a load balancer's address, and without a disruption budget."""
    source = packages.checkout(tmp_path_factory.mktemp("checkout"))
    packages.build(source)
    with hosts(tmp_path_factory.mktemp("hosts"), ADDRESSES, source) as by_name:
        m1, m2, m3 = by_name.values()
        packages.prepare(m1)
        packages.add_clients(m1)
        m1("deploy/install.sh --node dist/kybern-*.whl", timeout=900)
        for host in (m2, m3):
            packages.copy_program(m1, host)
        for host in by_name.values():
            host("/opt/kybern/bin/python -m kybern.host.example_images")
        init = f"kybern init --node --name m1 --address {m1.address} --set load_balancer_addresses={BALANCER}/32"
        join = join_line(m1(init), "master")
        m2(join)
        m3(join)
        shutil.copy(Path(__file__).with_name("rebooted.yaml"), m1.root / CHECKOUT)
        until_serving(m1, 9)
        m1(ADMIN + "kubectl apply --filename rebooted.yaml && kubectl rollout status deployment/hello")
        with powered(by_name):
            yield by_name


@contextlib.contextmanager
def powered(site: Site) -> Iterator[None]:
    """Start each host again that reboots, with an empty network namespace, as a real one has."""
    done = threading.Event()

    def attend(host: Host) -> None:
        while not done.wait(0.2):
            if host.process is not None and host.process.poll() == REBOOT_EXIT_CODE:
                host.switch_off()
                host.switch_on()

    with ThreadPoolExecutor() as pool:
        attendants = [pool.submit(attend, host) for host in site.values()]
        try:
            yield
        finally:
            done.set()
        for attendant in attendants:
            attendant.result()


def boot_ids(site: Site) -> dict[str, str]:
    return {name: host("cat /proc/sys/kernel/random/boot_id") for name, host in site.items()}


def laptop(site: Site, folder: Path, command: str) -> str:
    """The output of a command on a machine beside the hosts."""
    shutil.copy(site["m1"].root / "etc/kybern/admin.kubeconfig", folder)
    line = [
        "env",
        f"KUBECONFIG={folder}/admin.kubeconfig",
        "no_proxy=*",
        "bash",
        "-c",
        f"{Path(sys.executable).parent}/{command}",
    ]
    with subprocess.Popen(site["m1"].outside("timeout", "1200", *line), stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        output = ""
        for said in process.stdout:
            print(f"{time.strftime('%X')} {said}", end="", flush=True)
            output += said
    assert process.returncode == 0
    return output


def test_a_rolling_reboot_of_all_machines_fails_no_request(machines: Site, tmp_path: Path) -> None:
    m1, before = machines["m1"], boot_ids(machines)
    (command,) = session("docs/reboots.md", "Reboot now")
    assert "outage" not in laptop(machines, tmp_path, typed("kybern cluster reboot --dry-run"))
    with visited("the rolling reboot", m1.outside(sys.executable, str(PROGRAM), BALANCER)) as visits:
        output = laptop(machines, tmp_path, command)
    assert output.endswith("Rebooted 3 machines.\n")
    assert not set(before.values()) & set(boot_ids(machines).values())
    assert visits.failures == []
    assert "SchedulingDisabled" not in m1(ADMIN + "kubectl get nodes")


def test_only_the_machine_that_asks_for_it_reboots_in_the_window(machines: Site, tmp_path: Path) -> None:
    before = boot_ids(machines)
    machines["m3"]("touch /run/reboot-required")
    (setting,) = session("docs/reboots.md", "Reboot in a time window")
    for command in (setting, typed("kybern config unset reboots"), "kybern config set reboots.hours=00:00-24:00"):
        laptop(machines, tmp_path, command)
    record = ADMIN + "kubectl --namespace kube-system get configmap kybern-reboots --output yaml"
    machines["m1"].wait_until(record + """ | grep '"automatic":true'""")
    assert laptop(machines, tmp_path, typed("kybern cluster reboot --watch")).endswith("Rebooted 1 machine.\n")
    assert [name for name, boot_id in boot_ids(machines).items() if boot_id != before[name]] == ["m3"]
