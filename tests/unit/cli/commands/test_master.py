"""`kybern master remove` where there is no store to ask: what it does to a host's files."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from cli.cluster.host.masters import current_cluster, grpc_addresses
from cli.main import run
from cli.util.kubeconfig import load_access
from kybern import atomic_file
from kybern.bootstrap.bundles import read_cluster
from kybern.config.agent_files import MASTERS_FILE
from kybern.config.loading import load
from kybern.config.models import MasterConfig, NodeConfig, StoreConfig
from tests.unit.kybern.bootstrap.commands import changed, contents, init


@pytest.fixture
def first(tmp_path: Path) -> Path:
    """The configuration folder of a first master."""
    folder = tmp_path / "m1"
    assert init(folder) == 0
    return folder


def remove(folder: Path, name: str, *more: str) -> int:
    return run(["master", "remove", name, "--dir", str(folder), *more])


def node(first: Path, folder: Path) -> Path:
    """The configuration folder of a node, which may be a master's."""
    bundle = first.parent / "n1.tar"
    assert run(["certs", "node", "n1", "--address", "192.168.1.101", "--out", str(bundle), "--dir", str(first)]) == 0
    where = ["--dir", str(folder), "--data-dir", str(folder / "data")]
    assert run(["join", "node", "--bundle", str(bundle), *where]) == 0
    return folder


def test_remove_master_updates_all_files_of_a_host(first: Path) -> None:
    node(first, first)
    before = contents(first)
    assert remove(first, "m3", "--files-only") == 0
    assert changed(first, before) == ["admin.kubeconfig", "cluster.yaml", "master.yaml", "node.yaml", "store.yaml"]
    store = load(first / "store.yaml", StoreConfig)
    assert set(store.members) == set(store.clients) == set(read_cluster(first).members) == {"m1", "m2"}
    assert load(first / "master.yaml", MasterConfig).store == ["192.168.1.11:2379", "192.168.1.12:2379"]
    assert load(first / "node.yaml", NodeConfig).masters == ["192.168.1.11:6444", "192.168.1.12:6444"]


def test_a_node_asks_no_store(first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = node(first, tmp_path / "n1")
    capsys.readouterr()
    assert remove(folder, "m3", "--output", "json") == 0
    removal = json.loads(capsys.readouterr().out)
    assert (removal["member"], removal["files"], removal["masters"]) == (
        None,
        ["node.yaml", "cluster.yaml"],
        ["m1", "m2"],
    )
    assert load(folder / "node.yaml", NodeConfig).masters == ["192.168.1.11:6444", "192.168.1.12:6444"]
    before = contents(folder)
    assert remove(folder, "m3") == 0
    assert "nothing to do. There are m1, m2." in capsys.readouterr().out
    assert contents(folder) == before


def test_an_interrupted_removal_resumes(first: Path) -> None:
    """It is written last who the masters are, so that the others' addresses are still known."""
    before = contents(first)
    assert remove(first, "m3", "--files-only") == 0
    (first / "cluster.yaml").write_bytes(before["cluster.yaml"])
    (first / "master.yaml").write_bytes(before["master.yaml"])
    assert remove(first, "m3", "--files-only") == 0
    assert set(read_cluster(first).members) == {"m1", "m2"}
    assert len(load(first / "master.yaml", MasterConfig).store) == 2


def test_removal_keeps_a_master_that_reuses_the_address(first: Path, tmp_path: Path) -> None:
    file = (first / "cluster.yaml").read_text()
    (first / "cluster.yaml").write_text(file.replace("m3: 192.168.1.13", "m4: 192.168.1.13"))
    assert remove(first, "m3", "--files-only") == 0
    assert set(load(first / "store.yaml", StoreConfig).members) == {"m1", "m2"}
    assert "192.168.1.13:2379" in load(first / "master.yaml", MasterConfig).store


def test_removal_warns_about_the_kubeconfig_endpoint(first: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = (first / "cluster.yaml").read_text()
    (first / "cluster.yaml").write_text(file.replace("https://192.168.1.11:", "https://192.168.1.13:"))
    assert remove(first, "m3", "--files-only", "--dry-run") == 0
    assert remove(first, "m3", "--files-only") == 0
    output = capsys.readouterr().out
    assert "kubeconfigs name https://192.168.1.13:6443, which was this master" in output
    assert "2 masters survive no more losses than 1;" in output


def test_refusals_change_nothing(first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder, alone = node(first, tmp_path / "n1"), tmp_path / "alone"
    where = ["--dir", str(alone), "--data-dir", str(alone / "data")]
    assert run(["init", "--name", "m1", "--address", "192.168.1.1", *where]) == 0
    node_file = folder / "node.yaml"
    lines = [
        line
        for line in node_file.read_text().splitlines()
        if line not in ("- 192.168.1.11:6444", "- 192.168.1.12:6444")
    ]
    node_file.write_text("\n".join(lines) + "\n")
    for where_from, name, says in (
        (first, "m1", "this host is the master m1"),
        (alone, "m1", "this host is the master m1"),
        (folder, "m3", "names no other master than m3"),
        (tmp_path, "m3", "belongs to no cluster"),
    ):
        before = contents(where_from)
        assert remove(where_from, name, "--files-only") == 1
        assert says in capsys.readouterr().err
        assert contents(where_from) == before


def test_removal_fails_when_the_store_is_unreachable(first: Path, capsys: pytest.CaptureFixture[str]) -> None:
    store = (first / "store.yaml").read_text()
    (first / "store.yaml").write_text(store.replace("192.168.1.", "127.1.1."))
    before = contents(first)
    assert remove(first, "m3", "--yes") == 1
    output = capsys.readouterr().err
    assert "no member of the store can do this now" in output
    assert "--files-only leaves the store as it is" in output
    assert contents(first) == before


def test_a_nodes_commands_follow_masters_that_replaced_all_of_its_own(first: Path, tmp_path: Path) -> None:
    folder = node(first, tmp_path / "n1")
    configured = load(folder / "node.yaml", NodeConfig).masters
    assert (grpc_addresses(folder), current_cluster(folder)) == (configured, read_cluster(folder))
    atomic_file.write(folder / "data/node" / MASTERS_FILE, b'["192.168.1.13:6444", "192.168.1.14:6444"]')
    assert grpc_addresses(folder) == ["192.168.1.13:6444", "192.168.1.14:6444", *configured[:2]]
    assert current_cluster(folder).members == {"m3": "192.168.1.13", "192.168.1.14": "192.168.1.14"}
    atomic_file.write(folder / "data/node" / MASTERS_FILE, b'["192.168.1.14:6444"]')
    assert [remove(folder, name) for name in ("m1", "m2", "m3")] == [0, 0, 0]


def test_kubeconfigs_leave_a_removed_first_master(first: Path, tmp_path: Path) -> None:
    bundle, second = tmp_path / "m2.tar", tmp_path / "m2"
    assert run(["certs", "master", "m2", "--out", str(bundle), "--dir", str(first)]) == 0
    assert run(["join", "master", "--bundle", str(bundle), "--dir", str(second), "--data-dir", str(second)]) == 0
    assert remove(second, "m1", "--files-only") == 0
    assert "192.168.1.11" not in (second / "admin.kubeconfig").read_text()
    assert run(["certs", "renew", "--dir", str(second)]) == 0
    assert "192.168.1.11" not in (second / "admin.kubeconfig").read_text()


def test_set_address_refuses_what_it_cannot_do(
    first: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    # Whichever addresses this machine has, no daemon may be started on them.
    monkeypatch.setattr("cli.cluster.host.discovery.is_local", lambda _: False)
    alone = tmp_path / "alone"
    assert run(["init", "--name=m1", "--address=192.168.1.20", f"--dir={alone}", f"--data-dir={alone}/data"]) == 0
    for folder, address, says in (
        (first, "192.168.1.21", "m1 is not the only master"),
        (node(first, tmp_path / "n1"), "192.168.1.21", "this machine is not a master"),
        (alone, "192.168.1.21", "this machine does not have the address 192.168.1.21"),
        (alone, "10.96.0.3", "range of the services"),
    ):
        before = contents(folder)
        assert run(["master", "set-address", address, "--dir", str(folder)]) == 1
        assert says in capsys.readouterr().err
        assert contents(folder) == before


@pytest.mark.parametrize(("host", "direct"), [("192.168.1.11", True), ("192.168.7.7", False)])
def test_a_host_bypasses_the_proxy_only_for_its_own_masters(
    first: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host: str, direct: bool
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy.example")
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(re.sub(r"https://[\d.]+", f"https://{host}", (first / "admin.kubeconfig").read_text()))
    assert load_access(kubeconfig, "", first).direct is direct
