"""Laptops with a released `kybern` back up, restore and reboot a cluster of this checkout."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from kybern.version import build_of
from tests.integration.releases.clients import program_of
from tests.lab.machines import earlier, sites
from tests.lab.machines.asking import ADMIN, until_ready, until_serving
from tests.lab.machines.hosts import ROOT, Site, wait_for
from tests.lab.machines.reboots import boot_ids, powered
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(1200)]

DATABASE = """
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: db, image: 'kybern/busybox:1', command: [sleep, '9000'], volumeMounts: [{name: data, mountPath: /data}]}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
"""


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A master, and a node with a database. Both have the share for backups."""
    with sites.booted(tmp_path_factory, "m1", "n1", binds={tmp_path_factory.mktemp("share"): "/mnt/backup"}) as site:
        m1, n1 = site.values()
        sites.install(n1, m1)
        m1(f"kybern init --name m1 --address {m1.address} --set volume_backup.destination=/mnt/backup")
        sites.join_with_bundle(m1, n1)
        until_serving(m1, 3)
        m1(ADMIN + f"echo {shlex.quote(DATABASE)} | kubectl apply --filename -")
        until_ready(m1, "db-0")
        with powered(site):
            yield site


def run_on_laptop(site: Site, source: Path, folder: Path, command: str) -> subprocess.CompletedProcess[str]:
    """Run the `kybern` in a source tree, with this environment's libraries."""
    shutil.copy(site["m1"].root / "etc/kybern/admin.kubeconfig", folder / "config")
    variables = {"KUBECONFIG": folder / "config", "PYTHONPATH": source, "PYTHONSAFEPATH": 1, "no_proxy": "*"}
    words = ["env", *(f"{name}={value}" for name, value in variables.items())]
    words += [*program_of(source), *command.split()]
    return subprocess.run(site["m1"].outside(*words), capture_output=True, text=True, timeout=600, check=False)


def test_a_released_client_backs_up_restores_and_reboots(machines: Site, tmp_path: Path) -> None:
    release = earlier.LATEST
    (source := tmp_path / "source").mkdir()
    earlier.export(release, source)
    subprocess.run([sys.executable, source / "hatch_build.py"], check=True, stdout=subprocess.DEVNULL)

    def kybern(command: str) -> str:
        done = run_on_laptop(machines, source, tmp_path, command)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def in_database(script: str) -> str:
        machines["m1"].wait_until(ADMIN + "kubectl exec db-0 -- true")
        return machines["m1"](ADMIN + f"kubectl exec db-0 -- sh -ec '{script}'")

    assert build_of(source) in kybern("--version"), "this is not the released client"
    in_database(f"echo {release} >/data/rows")
    assert "cluster: backup" in kybern("backup run")
    kybern("backup check -n default")
    in_database("echo later >/data/rows")
    kybern("backup volume restore data-db-0 --overwrite")
    before = boot_ids(machines)
    assert "Rebooted 1 machine" in kybern("cluster reboot n1")
    assert boot_ids(machines)["n1"] != before["n1"]
    assert in_database("cat /data/rows").strip() == release


def test_reboots_outlast_the_timeout_of_their_command_and_are_listed(machines: Site, tmp_path: Path) -> None:
    def listed() -> list[tuple[str, str]]:
        rows = json.loads(run_on_laptop(machines, ROOT, tmp_path, "requests -o json").stdout)
        return [(row["object"], row["action"]) for row in rows]

    assert "cluster: backup" in run_on_laptop(machines, ROOT, tmp_path, "backup run --timeout 500").stdout
    done = run_on_laptop(machines, ROOT, tmp_path, "cluster reboot n1 --timeout 4")
    assert (done.returncode, "reboots continue" in done.stdout, "--timeout" in done.stderr) == (1, True, True), done
    assert listed() == [("machine/n1", "reboot")]
    wait_for(lambda: not listed())
    assert "nothing is running" in machines["m1"](typed("kybern requests"))
