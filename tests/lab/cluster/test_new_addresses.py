"""A node outlives its masters' addresses: real daemons on the loopback link of a network namespace of their own."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from cli.cluster.host.systemd import Processes
from kybern.bootstrap.bundles import edit_config
from kybern.bootstrap.cluster_file import Layout
from kybern.config.agent_files import learned_masters
from kybern.config.loading import load
from kybern.config.models import FakeRuntime, NodeConfig
from kybern.host.installer import DAEMONS
from kybern.struct import replace
from tests.manual import typed
from tests.waiting import eventually

pytestmark = pytest.mark.lab

KYBERN = str(Path(sys.executable).parent / "kybern")
FIRST, SECOND, THIRD, NODE = (f"198.51.100.{n}" for n in (11, 12, 13, 101))
_START = """
import pathlib, sys
from kybern.bootstrap.cluster_file import Layout
from cli.cluster.host.systemd import Processes
Processes(Layout(pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[1], "data"))).start(sys.argv[2:])
"""


@dataclass
class Host:
    """A host's folder, and the process that holds the network namespace."""

    folder: Path
    holder: int

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """`kybern` with the host's folder."""
        return self.enter(KYBERN, *words, f"--dir={self.folder}")

    def __call__(self, *words: str) -> str:
        """What a command says that must succeed."""
        result = self.run(*words)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def start(self, *daemons: str) -> None:
        """Start daemons as `kybern join` does."""
        self.enter(sys.executable, "-c", _START, str(self.folder), *daemons).check_returncode()

    def stop(self) -> None:
        """Stop all its daemons."""
        Processes(Layout(self.folder, self.folder / "data")).stop(DAEMONS[::-1])

    def join_command(self, *options: str) -> list[str]:
        """The words after `kybern` that join with a new token."""
        output = self("token", "create", *options)
        return next(line for line in output.splitlines() if "kybern join" in line).split("kybern ", 1)[1].split()

    def serving(self) -> set[str]:
        """The addresses of the daemons that serve, according to `kybern status`."""
        rows = json.loads(self.run("status", "--output=json").stdout)["daemons"]
        return {row["address"] for row in rows if row["state"] == "Serving"}

    def enter(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Any command in the network namespace."""
        entered = ["nsenter", f"--net=/proc/{self.holder}/ns/net", *command]
        return subprocess.run(entered, capture_output=True, text=True, check=False, timeout=180)


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[list[Host]]:
    script = f"ip link set lo up && ip address add {FIRST}/24 dev lo && echo up && read line"
    with subprocess.Popen(
        ["unshare", "--net", "sh", "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "up\n"
        hosts = [Host(tmp_path / name, holder.pid) for name in ("m1", "m2", "n1")]
        try:
            yield hosts
        finally:
            for host in reversed(hosts):
                host.stop()


@pytest.mark.timeout(600)
def test_a_node_follows_a_replaced_master_and_joins_a_moved_one_again(hosts: list[Host]) -> None:
    m1, m2, n1 = hosts
    m1("init", "--name=m1", f"--address={FIRST}", f"--data-dir={m1.folder}/data")
    m1.start("kybern-store", "kybern-master")
    for_master = m1.join_command("--master")
    as_node = [word if word != "master" else "node" for word in for_master]
    n1(*as_node, "--name=n1", f"--address={NODE}", f"--data-dir={n1.folder}/data", "--no-start")
    file = n1.folder / "node.yaml"
    config = replace(load(file, NodeConfig), runtime=FakeRuntime(), network=False, kubelet_dir=n1.folder / "kubelet")
    file.write_bytes(edit_config(file, config))
    n1.start("kybern-node")

    m2(*for_master, "--name=m2", f"--address={SECOND}", f"--data-dir={m2.folder}/data")
    # The other one is no majority, so this works only if the member keeps its data.
    assert "the master m2" in m2(*for_master, "--force")
    eventually(lambda: f"{SECOND}:6444" in learned_masters(config.data_dir), "the node knows m2")
    eventually(lambda: m2.run("master", "remove", "m1", "--yes").returncode == 0, "m1 is removed")
    m1.stop()
    assert "node.crt: renewed" in n1("certs", "renew")
    n1.stop()
    n1.start("kybern-node")
    eventually(lambda: n1.serving() == {f"{SECOND}:6444", f"{NODE}:10250"}, "the node and its master serve")

    m2(*typed("sudo kybern master set-address ADDRESS", ADDRESS=THIRD).split("kybern ", 1)[1].split())
    members = m2.enter(KYBERN, "store", f"--config={m2.folder}/store.yaml", "member", "list").stdout
    assert f"{THIRD}:2380" in members
    assert SECOND not in members + (m2.folder / "admin.kubeconfig").read_text()
    # The masters give a node's name away only once it is not ready.
    eventually(lambda: n1.run(*m2.join_command(), "--force").returncode == 0, "the node joins again", timeout=120)
    assert load(file, NodeConfig) == replace(config, masters=[f"{THIRD}:6444"])
    eventually(lambda: n1.serving() == {f"{THIRD}:6444", f"{NODE}:10250"}, "the node and its master serve")
